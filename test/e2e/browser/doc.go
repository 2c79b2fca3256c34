// Package browser tests the console in Chromium, against a real cluster.
package browser
