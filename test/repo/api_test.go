package repo

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// stable lists the packages whose API test/compat/api compares with the last release. All other importable
// packages are unstable.
var stable = []string{
	".", "admin", "api", "api/stave/v1", "catalog", "catalog/datatype", "certs", "client", "machine", "routing",
	"routing/sink", "s3backup", "staveflag", "stavetest", "tablet", "tablet/replog",
}

// goPackage is a package of this module other than a command.
type goPackage struct {
	ImportPath, Dir, Name, Export string
	GoFiles, IgnoredGoFiles       []string

	path  string // relative to the module
	doc   string
	types *types.Package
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

// surface describes the API of a package, with one line for each declaration.
type surface struct {
	pkg      *types.Package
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
	return s
}

func (s *surface) add(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	s.mentions[line] = s.pending
	s.pending = nil
}

func (s *surface) addType(name string, t *types.Named) {
	decl := strings.TrimPrefix(s.format(t), name) // the type parameters
	switch u := t.Underlying().(type) {
	case *types.Struct:
		s.add("%s type%s struct", name, decl)
		s.addFields(name, u)
	case *types.Interface:
		s.add("%s type%s interface", name, decl)
	default:
		s.add("%s type%s %s", name, decl, s.format(u))
	}

	methods := types.NewMethodSet(types.NewPointer(t))
	if types.IsInterface(t) {
		methods = types.NewMethodSet(t)
	}
	for m := range methods.Methods() {
		if o := m.Obj(); o.Exported() {
			s.add("%s.%s method %s", name, o.Name(), s.format(o.Type()))
		}
	}
}

func (s *surface) addFields(name string, t *types.Struct) {
	for i := range t.NumFields() {
		switch f := t.Field(i); {
		case f.Exported():
			s.add("%s.%s field %s", name, f.Name(), s.format(f.Type()))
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
