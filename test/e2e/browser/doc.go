// Package browser tests the console in Chromium, against a real cluster. It also tests the search of the
// documentation site.
package browser
