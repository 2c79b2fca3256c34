package report

// missed explains missed goals in one line each: what limits the result, and what was tried. The
// keys are the goal IDs in goals.go. RESULTS.md shows an explanation only while its goal is missed.
// After an edit, run "make bench-report".
var missed = map[string]string{
	"write-256": "The four processes share the cores, and no function dominates the profile. Applying each " +
		"command on three nodes takes 35% of the CPU time (a quarter of that is MessagePack " +
		"decoding), the client 19%, and the log 8%. Smaller B-tree nodes and prewritten log " +
		"segments gained less than 10%.",
}
