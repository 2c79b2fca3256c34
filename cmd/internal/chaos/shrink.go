package chaos

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/stavedb/stave/cmd/internal/chaos/report"
	"github.com/stavedb/stave/cmd/internal/chaos/script"
)

// shrinkJob looks for a shorter script that fails like a job, and prints it. An interrupt only ends the search.
func (a *app) shrinkJob(ctx context.Context, j *job, failed *report.Summary) error {
	candidate := *j
	candidate.IsRandom = false
	candidate.IsOneOfMany = true
	candidate.ReportDir = filepath.Join(j.ReportDir, "shrunk")
	candidate.File = filepath.Join(j.ReportDir, "shrunk.txt")

	reason := failed.Reasons[0]
	hasSymptom := func(other string) bool { return symptomOf(other) == symptomOf(reason) }
	runs := 0
	shrunk, err := shrink(failed.Script, func(text string) (bool, error) {
		if err := os.WriteFile(candidate.File, []byte(text), 0o644); err != nil {
			return false, err
		}
		if _, invalid := script.Parse(candidate.File); invalid != nil || ctx.Err() != nil {
			return false, nil //nolint:nilerr // such a script does not fail in the same way
		}

		runs++
		candidate.Script = text
		summary, err := runJob(ctx, &candidate, func(string) {})
		at := slices.IndexFunc(summary.Reasons, hasSymptom)
		if at >= 0 {
			reason = summary.Reasons[at]
		}
		return at >= 0, err
	})
	if err != nil {
		return err
	}

	if err := os.WriteFile(candidate.File, []byte(shrunk), 0o644); err != nil {
		return err
	}
	if err := os.RemoveAll(candidate.ReportDir); err != nil { // it is that of the last attempt
		return err
	}

	text := fmt.Sprintf("%s, shrunk in %d runs, and saved as %s:\n%s\n%s", j.Name, runs, candidate.File, shrunk, reason)
	a.printf("%s\n", strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n      "))
	return nil
}

// symptomWords is enough to tell a checker's rules apart, and few enough to omit the details of one failure.
const symptomWords = 6

// symptomOf returns the start of one of report.Summary.Reasons, without its times, IDs and line numbers.
func symptomOf(reason string) string {
	words := slices.DeleteFunc(strings.Fields(reason), func(word string) bool {
		return strings.ContainsFunc(word, unicode.IsDigit)
	})
	return strings.Join(words[:min(len(words), symptomWords)], " ")
}

// shrink removes paragraphs and then lines from a script, for as long as it still fails.
//
// A paragraph is a round of a random run. Its "recover" line only goes with all of it, because the faults of two rounds
// together may be more than any cluster survives.
func shrink(text string, fails func(text string) (bool, error)) (string, error) {
	text, err := removeParts(strings.SplitAfter(text, "\n\n"), fails)
	if err != nil {
		return "", err
	}

	recoveries := strings.Count(text, "\nrecover\n")
	return removeParts(slices.Collect(strings.Lines(text)), func(shorter string) (bool, error) {
		keepsStructure := strings.Count(shorter, "\nrecover\n") == recoveries && comments(shorter) == comments(text)
		if !keepsStructure {
			return false, nil
		}
		return fails(shorter)
	})
}

// comments counts the lines that explain a script, or restrict its backends.
func comments(text string) int { return strings.Count("\n"+text, "\n#") }

// removeParts tries to remove halves, then quarters and so on, and finally single parts until none can go. It returns
// the rest. See Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input" (2002).
func removeParts(parts []string, fails func(text string) (bool, error)) (string, error) {
	size := max(1, len(parts)/2)
	for {
		before := len(parts)
		for end := len(parts); end > 0; end -= size { // from the end, because earlier history then stays the same
			rest := slices.Concat(parts[:max(0, end-size)], parts[end:])
			stillFails, err := fails(strings.Join(rest, ""))
			if err != nil {
				return "", err
			}
			if stillFails {
				parts = rest
			}
		}

		if size == 1 && len(parts) == before {
			return strings.Join(parts, ""), nil
		}
		size = max(1, size/2)
	}
}
