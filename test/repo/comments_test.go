package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	word       = regexp.MustCompile(`\w+`)
	dottedName = regexp.MustCompile(`\w+(\.\w+)*`)
	lowerCamel = regexp.MustCompile(`^[a-z]+[A-Z]\w*$`)
	testName   = regexp.MustCompile(`^(Test|Fuzz|Benchmark)[A-Z]`)
	// notProse matches quoted strings, URLs and the lines of code samples, which may contain any name.
	notProse = regexp.MustCompile(`"[^"]*"|\w+://\S+|^//\t.*`)
)

// A comment must not name a Go declaration or file that does not exist. The test recognizes
// "package.Name", "Type.member", names in lower camel case, tests and Go files. Other names that look
// like these, such as those of ZooKeeper and of protobuf fields, are listed in
// testdata/foreign_names.txt.
func TestComments_NamesExist(t *testing.T) {
	testkit.Slow(t)
	foreign := strings.Fields(readFile(t, "testdata/foreign_names.txt"))
	chdirRoot(t)
	files := testkit.Must(parseSources())(t)
	index := indexNames(files)

	used := map[string]bool{}
	for _, file := range files {
		if ast.IsGenerated(file.syntax) {
			continue
		}
		index.checkComments(file, func(c *ast.Comment, name string) {
			used[name] = true
			if !slices.Contains(foreign, name) {
				t.Errorf("%s: %s does not exist", sourcePositions.Position(c.Pos()), name)
			}
		})
	}

	for _, name := range foreign {
		if !used[name] {
			t.Errorf("testdata/foreign_names.txt no longer needs %s", name)
		}
	}
}

// nameIndex contains the names in the repository. It is built without type checking, so that it covers
// all modules and build tags. Packages and types that share a name are merged.
type nameIndex struct {
	// words contains all identifiers, the words in string literals, and the names of Go files.
	words map[string]bool
	// members contains the declarations of each package, and the fields and methods of each type.
	members map[string]map[string]bool
	// embedded contains the types that each type embeds.
	embedded map[string][]string
	// selections contains each x.y in the code, by directory. It covers variables and other modules.
	selections map[string]map[string]bool
}

func indexNames(files []sourceFile) *nameIndex {
	x := &nameIndex{
		words:      map[string]bool{},
		members:    map[string]map[string]bool{},
		embedded:   map[string][]string{},
		selections: map[string]map[string]bool{},
	}
	for _, file := range files {
		x.words[path.Base(file.path)] = true
		for n := range ast.Preorder(file.syntax) {
			x.addNode(file, n)
		}
	}
	return x
}

func (x *nameIndex) addNode(file sourceFile, n ast.Node) {
	pkg := file.syntax.Name.Name
	switch n := n.(type) {
	case *ast.Ident:
		x.words[n.Name] = true
	case *ast.BasicLit:
		for _, w := range word.FindAllString(n.Value, -1) {
			x.words[w] = true
		}
		// Properties and table paths look like Go names, but are in lower case.
		for _, name := range dottedName.FindAllString(strings.ToLower(n.Value), -1) {
			x.words[name] = true
		}
	case *ast.SelectorExpr:
		addToSet(x.selections, file.dir(), baseName(n.X)+"."+n.Sel.Name)
	case *ast.ValueSpec:
		for _, name := range n.Names {
			addToSet(x.members, pkg, name.Name)
		}
	case *ast.FuncDecl:
		owner := pkg
		if n.Recv != nil {
			owner = baseName(n.Recv.List[0].Type)
		}
		addToSet(x.members, owner, n.Name.Name)
	case *ast.TypeSpec:
		addToSet(x.members, pkg, n.Name.Name)
		x.addFields(n)
	}
}

func (x *nameIndex) addFields(spec *ast.TypeSpec) {
	owner := spec.Name.Name
	ast.Inspect(spec.Type, func(n ast.Node) bool {
		if field, ok := n.(*ast.Field); ok {
			for _, name := range field.Names {
				addToSet(x.members, owner, name.Name)
			}
			if field.Names == nil {
				addToSet(x.members, owner, baseName(field.Type))
				x.embedded[owner] = append(x.embedded[owner], baseName(field.Type))
			}
		}
		_, isSignature := n.(*ast.FuncType)
		return !isSignature
	})
}

func addToSet(sets map[string]map[string]bool, key, value string) {
	if sets[key] == nil {
		sets[key] = map[string]bool{}
	}
	sets[key][value] = true
}

// baseName returns T for expressions such as *T, p.T and T[E].
func baseName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	case *ast.StarExpr:
		return baseName(e.X)
	case *ast.IndexExpr:
		return baseName(e.X)
	case *ast.IndexListExpr:
		return baseName(e.X)
	}
	return ""
}

func (x *nameIndex) checkComments(file sourceFile, report func(c *ast.Comment, name string)) {
	for _, group := range file.syntax.Comments {
		for _, c := range group.List {
			prose := notProse.ReplaceAllString(c.Text, "")
			for _, name := range dottedName.FindAllString(prose, -1) {
				if x.isMissing(file.dir(), name) {
					report(c, name)
				}
			}
		}
	}

	// After a rename, the old name may still exist elsewhere.
	for n := range ast.Preorder(file.syntax) {
		doc, declared := docOf(n)
		subject := dottedName.FindString(doc.Text())
		if lowerCamel.MatchString(subject) && subject != declared {
			report(doc.List[0], subject)
		}
	}
}

// docOf returns the doc comment and the name of a function, a single field or a single type.
func docOf(n ast.Node) (*ast.CommentGroup, string) {
	switch n := n.(type) {
	case *ast.FuncDecl:
		if !testName.MatchString(n.Name.Name) { // the comment of a test starts with its subject
			return n.Doc, n.Name.Name
		}
	case *ast.Field:
		if len(n.Names) == 1 {
			return n.Doc, n.Names[0].Name
		}
	case *ast.GenDecl:
		if n.Tok == token.TYPE && len(n.Specs) == 1 {
			return n.Doc, n.Specs[0].(*ast.TypeSpec).Name.Name
		}
	}
	return nil, ""
}

// isMissing reports whether a word in a comment looks like one of Stave's Go names, but is none.
func (x *nameIndex) isMissing(dir, name string) bool {
	if x.words[name] {
		return false
	}

	switch path.Ext(name) {
	case "":
		return lowerCamel.MatchString(name) || testName.MatchString(name)
	case ".go":
		return true
	case ".md", ".proto", ".json", ".txt", ".sh", ".db", ".crt", ".key", ".log", ".java", ".yaml", ".yml":
		return false // another kind of file
	}

	parts := strings.Split(name, ".")
	for i, member := range parts[1:] {
		owner := parts[i]
		if x.members[owner] == nil {
			return false // a variable, or a package of another module
		}
		if !x.hasMember(owner, member) && !x.selections[dir][owner+"."+member] {
			return true
		}
	}
	return false
}

func (x *nameIndex) hasMember(owner, member string) bool {
	declares := func(name string) bool { return x.members[name][member] }
	return declares(owner) || slices.ContainsFunc(x.embedded[owner], declares)
}

func TestComments_FindsMissingNames(t *testing.T) {
	const source = `package shop

// Valid: shop.Cart, shop.Cart.addItem, Cart.total, Cart.id, addItem, cart.go, http.Server, "quotedName".
// Invalid: shop.Basket, shop.Cart.Pay, Cart.price, removeItem, basket.go, TestCart.
type Cart struct {
	row
	total int
}

// addItem is the wrong name.
type row struct{ id int }

func (c *Cart) addItem(price int) {}
`
	syntax := testkit.Must(parser.ParseFile(token.NewFileSet(), "", source, parser.ParseComments))(t)
	file := sourceFile{path: "shop/cart.go", syntax: syntax}

	var got []string
	indexNames([]sourceFile{file}).checkComments(file, func(_ *ast.Comment, name string) {
		got = append(got, name)
	})

	want := []string{"shop.Basket", "shop.Cart.Pay", "Cart.price", "removeItem", "basket.go", "TestCart", "addItem"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("missing names (-want +got):\n%s", diff)
	}
}
