package repo

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// maxMethods limits the methods of a type, apart from those of the public API.
const maxMethods = 60

// walledMethods calls visit for each method in the sources of client and tablet, including their internal packages.
func walledMethods(t *testing.T, visit func(file sourceFile, method *ast.FuncDecl)) {
	t.Helper()
	chdirRoot(t)
	for _, file := range testkit.Must(parseSources())(t) {
		isWalled := strings.HasPrefix(file.path, "client/") || strings.HasPrefix(file.path, "tablet/")
		if !isWalled || file.isTest() {
			continue
		}
		for _, decl := range file.syntax.Decls {
			if function, ok := decl.(*ast.FuncDecl); ok {
				visit(file, function)
			}
		}
	}
}

func TestWalls_TypesHaveFewMethods(t *testing.T) {
	counts := map[string]int{}
	walledMethods(t, func(file sourceFile, method *ast.FuncDecl) {
		if method.Recv == nil {
			return
		}

		name := strings.TrimPrefix(types.ExprString(method.Recv.List[0].Type), "*")
		isPublic := ast.IsExported(name) && method.Name.IsExported() && !strings.Contains(file.path, "/internal/")
		if !isPublic {
			counts[file.dir()+"."+name]++
		}
	})

	for name, count := range counts {
		if count > maxMethods {
			t.Errorf("%s has %d methods, limit %d; make a feature with its own state a component", name, count, maxMethods)
		}
	}
}

func TestWalls_OnlyOwnerLocksMutex(t *testing.T) {
	walledMethods(t, func(_ sourceFile, method *ast.FuncDecl) {
		ast.Inspect(method, func(n ast.Node) bool {
			call, ok := n.(*ast.SelectorExpr)
			if !ok || !slices.Contains([]string{"Lock", "RLock"}, call.Sel.Name) {
				return true
			}

			mutex, ok := call.X.(*ast.SelectorExpr)
			if ok && mutex.Sel.Name == "mu" && !isReceiver(method, mutex.X) {
				t.Errorf("%s: %s belongs to another type; call a method of that type",
					sourcePositions.Position(n.Pos()), types.ExprString(mutex))
			}
			return true
		})
	})
}

func isReceiver(method *ast.FuncDecl, e ast.Expr) bool {
	if method.Recv == nil || len(method.Recv.List[0].Names) == 0 {
		return false
	}
	return isName(e, method.Recv.List[0].Names[0].Name)
}
