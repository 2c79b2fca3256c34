package repo

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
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
		"staveflag",
		"internal/flagvalue",
		"internal/testing",
		"internal/zookeeper/zkdata",
		"internal/zookeeper/zkmigrate",
	}
	// These files spell the arguments of commands that work against any cluster.
	advice := []string{
		"catalog/access.go", "internal/base/shellquote/shellquote.go", "internal/protocol/health/health.go",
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

// A name that is formatted into a command could add to it when it is pasted. Package shellquote builds such commands,
// and its tests paste them.
func TestMessages_FormatNoNameIntoCommands(t *testing.T) {
	chdirRoot(t)
	inGo := regexp.MustCompile(`(?m)('|: |^ +)stave [a-z][^'\n;]*%`)
	inScript := regexp.MustCompile("`stave [a-z][^`]*\\$\\{")
	exempt := []string{"cmd/internal/chaos", "cmd/internal/demo", "examples", "internal/testing", "test"}

	for _, file := range testkit.Must(parseSources())(t) {
		if file.isTest() || isWithin(file.dir(), exempt...) || isInNestedModule(file.dir()) {
			continue
		}
		ast.Inspect(file.syntax, func(n ast.Node) bool {
			command := inGo.FindString(formatOf(n))
			if command != "" {
				t.Errorf("%s: build %q with shellquote.Stave", file.path, command)
			}
			return command == ""
		})
	}

	for _, path := range testkit.Must(filepath.Glob("internal/server/gateway/console/static/*.js"))(t) {
		if command := inScript.Find(testkit.Must(os.ReadFile(path))(t)); command != nil {
			t.Errorf("%s: build %q with staveCommand", path, command)
		}
	}
}

// formatOf returns the text of a string or a concatenation, with "%s" for each other operand.
func formatOf(n ast.Node) string {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(n.Value) // a number has no text
		return text
	case *ast.BinaryExpr:
		return formatOf(n.X) + formatOf(n.Y)
	}
	return "%s"
}
