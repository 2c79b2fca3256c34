package health

import "cmp"

// AdoptStep returns the step of a recovery that hands the tablet data of a lost Raft group to its replacement. The
// group is empty if it is not known.
func AdoptStep(group string) string {
	return "start the tablet servers with tablet.Config.AdoptFrom set to " + cmp.Or(group, "the ID of the lost Raft group")
}
