package flagvalue

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

func normalizeVariable(name string) string {
	return strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
}

// ClientVariables lists the variables that the clients of a cluster read.
var ClientVariables = []string{
	"STAVE_ENDPOINTS", "STAVE_TOKEN", "STAVE_CERTS_DIR", "STAVE_TLS_CA", "STAVE_TLS_CERT", "STAVE_TLS_KEY",
}

// guardedTopics lists the first words that make any unknown name a near miss. Ignoring such a variable
// could admit clients or lose backups.
var guardedTopics = []string{"AUDIT", "AWAIT", "BACKUP", "CERTS", "INITIAL", "TLS", "TOKEN", "ZOOKEEPER"}

// serviceLink matches the NAME=VALUE entries that Kubernetes adds for each service in a pod's namespace.
var serviceLink = regexp.MustCompile(
	`^\w+_(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT=(tcp|udp|sctp)://|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=)`)

// CheckEnvironment rejects a NAME=VALUE entry that resembles one of the variables that the program reads, and is not one
// of a server or a client. It ignores other unknown names, because scripts and platforms use the prefix too.
func CheckEnvironment(environ, read, serverVariables []string) error {
	known := slices.Concat(ClientVariables, serverVariables)
	for _, entry := range environ {
		name, _, _ := strings.Cut(entry, "=")
		if slices.Contains(known, name) || serviceLink.MatchString(entry) {
			continue
		}
		if intended := intendedVariable(normalizeVariable(name), read); intended != "" {
			return fmt.Errorf("unknown environment variable %s: did you mean %s? Rename or unset it", name, intended)
		}
	}
	return nil
}

// intendedVariable returns the candidate that name resembles most, or "" if it resembles none.
func intendedVariable(name string, candidates []string) string {
	if !strings.HasPrefix(name, VariablePrefix) {
		return ""
	}

	similar := slices.DeleteFunc(slices.Clone(candidates), func(c string) bool { return !resembles(name, c) })
	if len(similar) == 0 {
		return ""
	}
	return slices.MinFunc(similar, func(a, b string) int { return editDistance(name, a) - editDistance(name, b) })
}

// resembles reports whether name looks like a misspelled or misremembered form of a variable.
func resembles(name, variable string) bool {
	name = strings.TrimPrefix(name, VariablePrefix)
	variable = strings.TrimPrefix(variable, VariablePrefix)

	// A short name is close to unrelated ones, as ID is to IP.
	maxTypos := min(3, len(variable)/4)
	if editDistance(name, variable) <= maxTypos {
		return true
	}

	words := strings.Split(name, "_")
	variableWords := strings.Split(variable, "_")
	if words[0] == variableWords[0] && slices.Contains(guardedTopics, words[0]) {
		return true
	}

	shared := slices.DeleteFunc(variableWords, func(w string) bool { return !slices.Contains(words, w) })
	return len(shared) >= 2
}

// editDistance returns the optimal string alignment distance: the number of insertions, deletions,
// substitutions and swaps of adjacent bytes that turn a into b.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1) // d[i][j] is the distance between a[:i] and b[:j]
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			default:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-1][j-1])
			}

			swapped := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if swapped {
				d[i][j] = min(d[i][j], 1+d[i-2][j-2])
			}
		}
	}
	return d[len(a)][len(b)]
}
