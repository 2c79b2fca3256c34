// Package machines tests what a program that embeds both a node and a tablet server uses: the lifecycle of its
// machines, and the tools of package stavetest. Apart from its logs, the program only uses public packages.
package machines
