package repo

import (
	"go/ast"
	"regexp"
	"slices"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// An application that embeds Stave has none of the binary's flags, so only the CLI may mention them.
func TestLibraries_DoNotNameFlags(t *testing.T) {
	chdirRoot(t)
	flag := regexp.MustCompile(`[ ('"]--[a-z]`)
	// Only the binaries link the ZooKeeper tools.
	programs := []string{
		"cmd",
		"examples",
		"internal/testing",
		"internal/zookeeper/zkdata",
		"internal/zookeeper/zkmigrate",
	}
	// These files spell the arguments of commands that work against any cluster.
	advice := []string{
		"catalog/access.go", "internal/protocol/health/health.go", "internal/protocol/sizing/advice.go",
		"internal/server/denial.go",
	}

	for _, file := range testkit.Must(parseSources())(t) {
		isAdvice := slices.Contains(advice, file.path)
		if file.isTest() || isAdvice || isWithin(file.dir(), programs...) || isInNestedModule(file.dir()) {
			continue
		}
		for n := range ast.Preorder(file.syntax) {
			if literal, ok := n.(*ast.BasicLit); ok && flag.MatchString(literal.Value) {
				t.Errorf("%s: %s names a command-line flag", file.path, literal.Value)
			}
		}
	}
}
