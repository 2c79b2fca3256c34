package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// The rules that CONTRIBUTING.md summarizes as "one step per line".
const (
	ruleHeader     = "the header does more than compute what it tests; move the statement to its own line"
	ruleTuple      = "several steps in one assignment; give each its own line"
	ruleMixed      = "&& inside ||; name the condition"
	ruleLong       = "a long condition mixes && and ||; name its parts"
	ruleDiscarded  = "a boolean expression is used as control flow; use if"
	ruleUnfinished = "testkit.Must checks nothing until its result is called with the test"
)

// Every handwritten Go file of the repository, including tests and nested modules, follows the rules.
func TestStyle_OneStepPerLine(t *testing.T) {
	chdirRoot(t)
	for _, file := range testkit.Must(parseSources())(t) {
		if ast.IsGenerated(file.syntax) {
			continue
		}
		checkStyle(file.syntax, func(n ast.Node, rule string) {
			t.Errorf("%s: %s", sourcePositions.Position(n.Pos()), rule)
		})
	}
}

func checkStyle(file *ast.File, report func(n ast.Node, rule string)) {
	headers := map[ast.Stmt]bool{}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			headers[n.Init] = true
			if n.Init != nil && !computesOnlyTestedValues(n.Init, n.Cond) {
				report(n, ruleHeader)
			}
		case *ast.SwitchStmt:
			if n.Init != nil && !computesOnlyTestedValues(n.Init, switchTests(n)...) {
				report(n, ruleHeader)
			}
		case *ast.AssignStmt:
			// A header may compute a pair, as in "if got, want := f(), 1; got != want".
			pairWithCall := len(n.Rhs) == 2 && !headers[n] && slices.ContainsFunc(n.Rhs, containsCall)
			if len(n.Rhs) > 2 || pairWithCall {
				report(n, ruleTuple)
			}
			if isName(n.Lhs[0], "_") && len(logicalOperators(n.Rhs[0])) > 0 {
				report(n, ruleDiscarded)
			}
		case *ast.BinaryExpr:
			if rule := checkCondition(n); rule != "" {
				report(n, rule)
				return false // report each condition once
			}
		case *ast.ExprStmt:
			if call, ok := n.X.(*ast.CallExpr); ok && isName(call.Fun, "testkit.Must") {
				report(n, ruleUnfinished)
			}
		}
		return true
	})
}

// computesOnlyTestedValues reports whether the statement in a header only assigns variables, and
// whether the tests use each value that it computes. For a call with several results, one is enough.
func computesOnlyTestedValues(header ast.Stmt, tests ...ast.Expr) bool {
	assignment, ok := header.(*ast.AssignStmt)
	if !ok {
		return false
	}
	if assignment.Tok != token.DEFINE && assignment.Tok != token.ASSIGN {
		return false
	}

	tested := 0
	for _, target := range assignment.Lhs {
		variable, ok := target.(*ast.Ident)
		if !ok {
			return false
		}
		if slices.ContainsFunc(tests, func(test ast.Expr) bool { return containsName(test, variable.Name) }) {
			tested++
		}
	}
	return tested >= len(assignment.Rhs)
}

// switchTests returns the expressions that decide which case runs.
func switchTests(s *ast.SwitchStmt) []ast.Expr {
	var tests []ast.Expr
	if s.Tag != nil {
		tests = append(tests, s.Tag)
	}
	for _, clause := range s.Body.List {
		tests = append(tests, clause.(*ast.CaseClause).List...)
	}
	return tests
}

// checkCondition returns the rule that an expression violates, or "".
func checkCondition(e *ast.BinaryExpr) string {
	if e.Op == token.LOR && (isConjunction(e.X) || isConjunction(e.Y)) {
		return ruleMixed
	}

	operators := logicalOperators(e)
	mixed := slices.Contains(operators, token.LAND) && slices.Contains(operators, token.LOR)
	if mixed && len(operators) > 2 {
		return ruleLong
	}
	return ""
}

func isConjunction(e ast.Expr) bool {
	binary, ok := e.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}

// logicalOperators returns the && and || operators that join the terms of a condition.
func logicalOperators(e ast.Expr) []token.Token {
	switch e := ast.Unparen(e).(type) {
	case *ast.UnaryExpr:
		return logicalOperators(e.X)
	case *ast.BinaryExpr:
		if e.Op == token.LAND || e.Op == token.LOR {
			return slices.Concat(logicalOperators(e.X), []token.Token{e.Op}, logicalOperators(e.Y))
		}
	}
	return nil
}

func isName(e ast.Expr, name string) bool {
	return types.ExprString(e) == name
}

func containsName(e ast.Expr, name string) bool {
	for n := range ast.Preorder(e) {
		if id, ok := n.(*ast.Ident); ok && id.Name == name {
			return true
		}
	}
	return false
}

// containsCall reports whether e calls anything other than len.
func containsCall(e ast.Expr) bool {
	for n := range ast.Preorder(e) {
		if call, ok := n.(*ast.CallExpr); ok && !isName(call.Fun, "len") {
			return true
		}
	}
	return false
}

func TestStyle_FindsViolations(t *testing.T) {
	for statement, want := range map[string][]string{
		"if err := f(); err != nil {}":           nil,
		"if v, ok := m[k]; ok {}":                nil,
		"if got, want := f(), 1; got != want {}": nil,
		"switch n := f(); { case n > 0: }":       nil,
		"a, b = b, a":                            nil,
		"a, b, c := f()":                         nil,
		"ok = a && (b || c)":                     nil,
		"ok = a && b && c && d":                  nil,
		"testkit.Must(f())(t)":                   nil,
		"if f(); ok {}":                          {ruleHeader},
		"if n++; n > 1 {}":                       {ruleHeader},
		"if n += 2; n > 1 {}":                    {ruleHeader},
		"if p.n, err = f(); err != nil {}":       {ruleHeader},
		"if a, b := f(), g(); a {}":              {ruleHeader},
		"if a {} else if v := f(); b {}":         {ruleHeader},
		"switch v := f(); { case ok: g(v) }":     {ruleHeader},
		"a, b, c = 1, 2, 3":                      {ruleTuple},
		"a, b := f(), 2":                         {ruleTuple},
		"ok = a || b && c":                       {ruleMixed},
		"ok = (a && b) || (c && d)":              {ruleLong},
		"ok = a && b && !(c || d)":               {ruleLong},
		"_ = f() || g()":                         {ruleDiscarded},
		"testkit.Must(f())":                      {ruleUnfinished},
	} {
		source := "package p; func _() { " + statement + " }"
		file := testkit.Must(parser.ParseFile(token.NewFileSet(), "p.go", source, 0))(t)

		var got []string
		checkStyle(file, func(_ ast.Node, rule string) { got = append(got, rule) })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", statement, diff)
		}
	}
}
