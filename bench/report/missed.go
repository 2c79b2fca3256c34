package report

// missed explains missed goals in one line each: what limits the result, and what was tried. The
// keys are the goal IDs in goals.go. RESULTS.md shows an explanation only while its goal is missed.
// After an edit, run "make bench-report".
var missed = map[string]string{}
