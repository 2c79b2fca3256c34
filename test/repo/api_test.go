package repo

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// The flag is not named -update, so that `make golden` cannot change the API by accident.
var updateAPI = flag.Bool("update-api", false, "rewrite the API baseline in testdata/api")

// stable lists the packages whose API is compared with the baseline. All other importable packages
// are unstable.
var stable = []string{
	".", "admin", "api", "api/stave/v1", "catalog", "catalog/datatype", "certs", "client", "routing", "routing/sink",
	"s3backup", "stavetest", "tablet", "tablet/replog",
}

// goPackage is a package of this module other than a command.
type goPackage struct {
	ImportPath, Dir, Name, Export string
	GoFiles, IgnoredGoFiles       []string

	path string // relative to the module
	doc  string
	// unstable lists the types, functions and methods (as "Type.Method") that are exempt from the baseline.
	unstable []string
	types    *types.Package
}

func relative(importPath string) (string, bool) {
	if importPath == module {
		return ".", true
	}
	return strings.CutPrefix(importPath, module+"/")
}

func isInternal(path string) bool { return slices.Contains(strings.Split(path, "/"), "internal") }

// libraries returns the packages of this module that are not commands. It has type information only
// for the stable ones.
func libraries(t *testing.T) []*goPackage {
	t.Helper()
	chdirRoot(t)
	exports := map[string]string{}
	args := []string{"-export", "-deps"}
	for _, path := range stable {
		args = append(args, "./"+path)
	}

	for _, p := range goList(t, args...) {
		exports[p.ImportPath] = p.Export
	}

	fset := token.NewFileSet()
	compiled := importer.ForCompiler(fset, "gc",
		func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	list := slices.DeleteFunc(goList(t, "./..."), func(p *goPackage) bool { return p.Name == "main" || p.GoFiles == nil })
	for _, p := range list {
		p.path, _ = relative(p.ImportPath)
		// Reading the directory and its files also tells the go command when a cached result is outdated.
		if _, err := os.ReadDir(p.Dir); err != nil {
			t.Fatal(err)
		}

		for _, name := range slices.Concat(p.GoFiles, p.IgnoredGoFiles) {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil,
				parser.ParseComments|parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			p.doc += file.Doc.Text()
			p.unstable = append(p.unstable, unstableNames(file)...)
		}

		if slices.Contains(stable, p.path) {
			var err error
			p.types, err = compiled.Import(p.ImportPath)
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	return list
}

// unstableNames returns the declarations whose doc comment has a paragraph that starts with "Unstable:".
// They are exported only because another package of Stave needs them.
func unstableNames(file *ast.File) []string {
	var names []string
	for _, decl := range file.Decls {
		name, doc := nameAndDoc(decl)
		if strings.Contains(doc, "\nUnstable:") {
			names = append(names, name)
		}
	}
	return names
}

// nameAndDoc describes the declaration of a type, function or method.
func nameAndDoc(decl ast.Decl) (name, doc string) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		if decl.Recv == nil {
			return decl.Name.Name, decl.Doc.Text()
		}
		return baseName(decl.Recv.List[0].Type) + "." + decl.Name.Name, decl.Doc.Text()
	case *ast.GenDecl:
		if spec, ok := decl.Specs[0].(*ast.TypeSpec); ok {
			return spec.Name.Name, decl.Doc.Text()
		}
	}
	return "", ""
}

// isUnstable reports whether a line of the package's description is exempt from the baseline.
func (p *goPackage) isUnstable(line string) bool {
	name, _, _ := strings.Cut(line, " ")
	owner, _, _ := strings.Cut(name, ".")
	hasUnstableType := slices.ContainsFunc(p.unstable, func(t string) bool {
		return strings.HasPrefix(line, name+" const "+t+" = ")
	})
	return slices.Contains(p.unstable, name) || slices.Contains(p.unstable, owner) || hasUnstableType
}

func goList(t *testing.T, args ...string) (list []*goPackage) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go",
		append([]string{"list", "-json=ImportPath,Dir,Name,Export,GoFiles,IgnoredGoFiles"}, args...)...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}

	decoder := json.NewDecoder(bytes.NewReader(out))
	for decoder.More() {
		p := &goPackage{}
		testkit.NoError(t, decoder.Decode(p))
		list = append(list, p)
	}
	return list
}

func TestAPI(t *testing.T) {
	all := libraries(t)
	apis := map[string]*surface{}
	for _, p := range all {
		if p.types != nil {
			apis[p.path] = describe(p.types)
		}
	}

	t.Run("PackageComments", func(t *testing.T) {
		for _, p := range all {
			want, other := "This package is unstable", "This package is stable"
			if p.types != nil {
				want, other = other, want
			}
			doc := strings.Join(strings.Fields(p.doc), " ")
			if !isInternal(p.path) && (!strings.Contains(doc, want) || strings.Contains(doc, other)) {
				t.Errorf("%s: the package comment must say %q", p.path, want)
			}
		}
	})

	t.Run("Baseline", func(t *testing.T) {
		for _, p := range all {
			if p.types != nil {
				promised := slices.DeleteFunc(apis[p.path].lines, p.isUnstable)
				compareBaseline(t, filepath.Join("testdata/api", p.Name+".txt"), promised)
			}
		}
	})

	t.Run("Mentions", func(t *testing.T) {
		for _, path := range stable {
			for _, line := range slices.Sorted(maps.Keys(apis[path].mentions)) {
				for _, other := range apis[path].mentions[line] {
					switch {
					case isInternal(other):
						t.Errorf("%s: %s mentions internal package %s", path, line, other)
					case !slices.Contains(stable, other):
						t.Logf("%s: %s mentions unstable package %s", path, line, other)
					}
				}
			}
		}
	})
}

func compareBaseline(t *testing.T, file string, lines []string) {
	t.Helper()
	if *updateAPI {
		if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := apiDiff(strings.Split(strings.TrimSpace(string(text)), "\n"), lines); diff != "" {
		t.Errorf("the API differs from %s; if that is intended, run 'make golden API=1':\n%s", file, diff)
	}
}

// apiDiff lists the changes between two sorted descriptions. Every incompatible change removes a line.
func apiDiff(before, after []string) string {
	var out strings.Builder
	for _, line := range before {
		if _, kept := slices.BinarySearch(after, line); !kept {
			fmt.Fprintln(&out, "incompatible:", line)
		}
	}
	for _, line := range after {
		if _, old := slices.BinarySearch(before, line); !old {
			fmt.Fprintln(&out, "added:", line)
		}
	}
	return out.String()
}

// surface describes the API of a package.
type surface struct {
	pkg      *types.Package
	lines    []string            // sorted
	mentions map[string][]string // the packages of this module that each line refers to
	pending  []string            // the mentions of the line that is being built
}

func describe(pkg *types.Package) *surface {
	s := &surface{pkg: pkg, mentions: map[string][]string{}}
	for _, name := range pkg.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}

		switch o := pkg.Scope().Lookup(name).(type) {
		case *types.Const:
			s.add("%s const %s = %s", name, s.format(o.Type()), o.Val().ExactString())
		case *types.Var:
			s.add("%s var %s", name, s.format(o.Type()))
		case *types.Func:
			s.add("%s %s", name, s.format(o.Type()))
		case *types.TypeName:
			if named, ok := o.Type().(*types.Named); ok {
				s.addType(name, named)
			} else {
				s.add("%s type = %s", name, s.format(types.Unalias(o.Type())))
			}
		}
	}

	slices.Sort(s.lines)
	return s
}

func (s *surface) add(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	s.lines = append(s.lines, line)
	s.mentions[line] = s.pending
	s.pending = nil
}

func (s *surface) addType(name string, t *types.Named) {
	decl := strings.TrimPrefix(s.format(t), name) // the type parameters
	switch u := t.Underlying().(type) {
	case *types.Struct:
		s.add("%s type%s struct", name, decl)
		if types.Comparable(t) {
			s.add("%s is comparable", name)
		}
		s.addFields(name, u)
	case *types.Interface:
		// The line lists the methods, because adding one breaks implementations.
		var methods []string
		for m := range u.Methods() {
			if m.Exported() {
				methods = append(methods, m.Name())
			} else {
				methods = []string{"unexported methods"}
				break
			}
		}
		s.add("%s type%s interface { %s }", name, decl, strings.Join(methods, ", "))
	default:
		s.add("%s type%s %s", name, decl, s.format(u))
	}

	values := types.NewMethodSet(t)
	all := types.NewMethodSet(types.NewPointer(t))
	if types.IsInterface(t) {
		all = values
	} else if all.Lookup(nil, "ProtoReflect") != nil {
		return // the methods of a message follow from its fields
	}

	for m := range all.Methods() {
		if o := m.Obj(); o.Exported() && values.Lookup(nil, o.Name()) != nil {
			s.add("%s.%s method %s", name, o.Name(), s.format(o.Type()))
		} else if o.Exported() {
			s.add("%s.%s pointer method %s", name, o.Name(), s.format(o.Type()))
		}
	}
}

func (s *surface) addFields(name string, t *types.Struct) {
	for i := range t.NumFields() {
		switch f := t.Field(i); {
		case f.Exported():
			tag := reflect.StructTag(t.Tag(i)).Get("protobuf") // contains the field number
			s.add("%s.%s field %s", name, f.Name(), strings.TrimSpace(s.format(f.Type())+" "+tag))
		case f.Embedded():
			if promoted, ok := f.Type().Underlying().(*types.Struct); ok {
				s.addFields(name, promoted)
			}
		}
	}
}

// format prints a type. It omits the names of a function's parameters, which are not part of the API.
func (s *surface) format(t types.Type) string {
	sig, ok := t.(*types.Signature)
	if !ok {
		return types.TypeString(t, func(p *types.Package) string {
			if p == s.pkg {
				return ""
			}
			if path, ours := relative(p.Path()); ours {
				s.pending = append(s.pending, path)
				return p.Name()
			}
			return p.Path()
		})
	}

	var generic, params, results []string
	for p := range sig.TypeParams().TypeParams() {
		generic = append(generic, p.Obj().Name()+" "+s.format(p.Constraint()))
	}

	for p := range sig.Params().Variables() {
		params = append(params, s.format(p.Type()))
	}

	if sig.Variadic() {
		params[len(params)-1] = "..." + strings.TrimPrefix(params[len(params)-1], "[]")
	}

	for r := range sig.Results().Variables() {
		results = append(results, s.format(r.Type()))
	}

	out := "func"
	if generic != nil {
		out += "[" + strings.Join(generic, ", ") + "]"
	}

	out += "(" + strings.Join(params, ", ") + ")"
	if results != nil {
		out += " (" + strings.Join(results, ", ") + ")"
	}
	return out
}

// The baseline distinguishes incompatible changes from additions and from private changes.
func TestAPI_ClassifiesChanges(t *testing.T) {
	lines := func(src string) []string {
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, "p.go", "package p; "+src, 0)
		if err != nil {
			t.Fatal(err)
		}
		pkg, err := new(types.Config).Check("p", fset, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return describe(pkg).lines
	}

	for _, tt := range []struct{ before, after, want string }{
		{"func F(a int) {}", "func F(b int) {}; func g() {}", ""},
		{"type T struct{ a int }", "type T struct{ b string }", ""},
		{"type T struct{}", "type T struct{ A int }", "added"},
		{"func F(...int) {}", "func F([]int) {}", "incompatible"},
		{"func F[T any]() {}", "func F[T comparable]() {}", "incompatible"},
		{"type T[E any] int", "type T[E comparable] int", "incompatible"},
		{"const C = 1", "const C = 2", "incompatible"},
		{"type T struct{ a int }", "type T struct{ a []int }", "incompatible"},
		{"type I interface{ A() }", "type I interface{ A(); B() }", "incompatible"},
		{"type T int; func (T) M() {}", "type T int; func (*T) M() {}", "incompatible"},
		{"type e struct{ A int }; type T struct{ e }", "type e struct{}; type T struct{ e }", "incompatible"},
		{"type e int; func (e) M() {}; type T struct{ e }", "type e int; type T struct{ e }", "incompatible"},
	} {
		got, _, _ := strings.Cut(apiDiff(lines(tt.before), lines(tt.after)), ":")
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("from %q to %q (-want +got):\n%s", tt.before, tt.after, diff)
		}
	}
}
