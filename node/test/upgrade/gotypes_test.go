package upgrade

import (
	"fmt"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

// goAPI has the packages that other modules can import, by their paths.
type goAPI map[string]*types.Package

// loadGoAPI compiles the module in dir and reads its packages, except the tools of our own tests. With the flags
// of an earlier build, Go finds them in its cache.
func loadGoAPI(t *testing.T, dir string, flags ...string) goAPI {
	t.Helper()
	var paths []string
	for _, path := range strings.Fields(output(t, dir, "go", "list", "-f",
		`{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}{{end}}`, "./...")) {
		if !strings.Contains(path+"/", "/internal/") && !strings.HasPrefix(path+"/", "pytasks/node/test/") {
			paths = append(paths, path)
		}
	}
	files := map[string]string{}
	list := slices.Concat([]string{"list", "-deps", "-export", "-f", "{{.ImportPath}} {{.Export}}"}, flags, paths)
	for line := range strings.Lines(runGo(t, dir, list...)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		files[path] = file
	}
	imports := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(files[path])
	})
	api := goAPI{}
	for _, path := range paths {
		p, err := imports.Import(path)
		must(t, err)
		api[path] = p
	}
	return api
}

// comparison finds the changes that keep a program from compiling. It follows the rules of
// golang.org/x/exp/apidiff. That tool looks at one package at a time, so it cannot tell whether a type
// that has moved and left an alias is still the same.
type comparison struct {
	today      goAPI
	successors map[*types.TypeName]types.Type // of the old types that were compared
	breaks     []string
}

// breakingChanges returns a line for each name of old that programs cannot use as before.
func breakingChanges(old, today goAPI) []string {
	c := &comparison{today: today, successors: map[*types.TypeName]types.Type{}}
	for _, path := range slices.Sorted(maps.Keys(old)) {
		if today[path] == nil {
			c.report(path, "removed")
			continue
		}
		for _, name := range old[path].Scope().Names() {
			if token.IsExported(name) {
				c.object(path+"."+name, old[path].Scope().Lookup(name), today[path].Scope().Lookup(name))
			}
		}
	}
	return c.breaks
}

func (c *comparison) report(name, change string) { c.breaks = append(c.breaks, name+": "+change) }

// object compares two constants, variables, functions, types, fields or methods.
func (c *comparison) object(name string, old, today types.Object) {
	switch {
	case today == nil:
		c.report(name, "removed")
	case fmt.Sprintf("%T", old) != fmt.Sprintf("%T", today) || !c.same(old.Type(), today.Type()):
		c.report(name, fmt.Sprintf("changed from %s to %s", old, today))
	default:
		if old, ok := old.(*types.Const); ok && !constant.Compare(old.Val(), token.EQL, today.(*types.Const).Val()) {
			c.report(name, "value changed")
		}
	}
}

// same reports whether today can take the place of old.
func (c *comparison) same(old, today types.Type) bool {
	old, today = types.Unalias(old), types.Unalias(today)
	if named, ok := old.(*types.Named); ok {
		return c.sameNamed(named, today)
	}
	oldShape, oldParts := partsOf(old)
	shape, parts := partsOf(today)
	return oldShape == shape && slices.EqualFunc(oldParts, parts, c.same)
}

// partsOf returns the types that a type consists of, and a text with everything else about it.
func partsOf(t types.Type) (shape string, parts []types.Type) {
	shape = fmt.Sprintf("%T", t)
	switch t := t.(type) {
	case *types.Basic:
		return fmt.Sprint(shape, t.Kind()), nil
	case *types.TypeParam:
		return fmt.Sprint(shape, t.Index()), nil
	case *types.Array:
		return fmt.Sprint(shape, t.Len()), []types.Type{t.Elem()}
	case *types.Chan:
		return fmt.Sprint(shape, t.Dir()), []types.Type{t.Elem()}
	case *types.Map:
		return shape, []types.Type{t.Key(), t.Elem()}
	case interface{ Elem() types.Type }:
		return shape, []types.Type{t.Elem()}
	case *types.Signature:
		for p := range t.TypeParams().TypeParams() {
			parts = append(parts, p.Constraint())
		}
		return fmt.Sprint(shape, t.Variadic()), append(parts, t.Params(), t.Results())
	case *types.Tuple:
		for v := range t.Variables() {
			parts = append(parts, v.Type())
		}
	case *types.Struct:
		for i := range t.NumFields() {
			f := t.Field(i)
			shape, parts = fmt.Sprintln(shape, f.Name(), f.Embedded(), t.Tag(i)), append(parts, f.Type())
		}
	case *types.Interface:
		if !t.IsMethodSet() { // a constraint
			return t.String(), nil
		}
		for m := range t.Methods() {
			shape, parts = shape+" "+m.Name(), append(parts, m.Type())
		}
	}
	return shape, parts
}

func (c *comparison) sameNamed(old *types.Named, today types.Type) bool {
	name := old.Obj()
	named, isNamed := today.(*types.Named)
	if isNamed {
		if !slices.EqualFunc(slices.Collect(old.TypeArgs().Types()), slices.Collect(named.TypeArgs().Types()), c.same) {
			return false
		}
		today = named.Origin()
	}
	if name.Pkg() == nil || !strings.HasPrefix(name.Pkg().Path(), "pytasks/") { // not ours
		return isNamed && old.Origin().String() == today.String()
	}
	if successor, ok := c.successors[name]; ok {
		return types.Identical(successor, today)
	}
	if p := c.today[name.Pkg().Path()]; p != nil && name.Exported() { // programs can write its name
		if now := p.Scope().Lookup(name.Name()); now == nil || !types.Identical(now.Type(), today) {
			return false
		}
	}
	c.successors[name] = today
	c.members(name.Pkg().Path()+"."+name.Name(), old.Origin(), today)
	return true
}

// members compares the fields and methods of a named type with those of its successor.
func (c *comparison) members(name string, old, today types.Type) {
	if types.Comparable(old) && !types.Comparable(today) {
		c.report(name, "cannot be compared with == any more")
	}
	switch u := old.Underlying().(type) {
	case *types.Struct:
		// A literal can set the direct fields. A selector also reaches those of embedded structs.
		direct := fieldsOf(today, false)
		for field := range fieldsOf(old, false) {
			if direct[field] == nil && fieldsOf(today, true)[field] != nil {
				c.report(name+"."+field, "moved to an embedded struct")
			}
		}
		for field, v := range fieldsOf(old, true) {
			c.object(name+"."+field, v, fieldsOf(today, true)[field])
		}
	case *types.Interface:
		sealed := slices.ContainsFunc(slices.Collect(u.Methods()), func(m *types.Func) bool { return !m.Exported() })
		if now, ok := today.Underlying().(*types.Interface); !ok || !sealed && now.NumMethods() > u.NumMethods() {
			c.report(name, "needs other methods")
		}
	default:
		if !c.same(u, today.Underlying()) {
			c.report(name, fmt.Sprintf("changed from %s to %s", u, today.Underlying()))
		}
	}
	values := types.NewMethodSet(old)
	for m := range values.Methods() {
		c.method(name, m.Obj(), today)
	}
	for m := range types.NewMethodSet(types.NewPointer(old)).Methods() {
		if values.Lookup(m.Obj().Pkg(), m.Obj().Name()) == nil {
			c.method(name, m.Obj(), types.NewPointer(today))
		}
	}
}

func (c *comparison) method(typeName string, old types.Object, receiver types.Type) {
	if !old.Exported() {
		return
	}
	var today types.Object
	if m := types.NewMethodSet(receiver).Lookup(nil, old.Name()); m != nil {
		today = m.Obj()
	}
	c.object(typeName+"."+old.Name(), old, today)
}

// fieldsOf returns the exported fields of a struct by their names.
func fieldsOf(t types.Type, promoted bool) map[string]types.Object {
	fields := map[string]types.Object{}
	if p, ok := t.Underlying().(*types.Pointer); ok {
		t = p.Elem()
	}
	s, ok := t.Underlying().(*types.Struct)
	if !ok {
		return fields
	}
	for f := range s.Fields() {
		if f.Embedded() && promoted {
			maps.Copy(fields, fieldsOf(f.Type(), true))
		}
	}
	for f := range s.Fields() {
		if f.Exported() {
			fields[f.Name()] = f
		}
	}
	return fields
}

// TestBreakingChanges checks the comparison itself. In each case, the package b is new.
func TestBreakingChanges(t *testing.T) {
	const moved = `import "pytasks/b"; type T = b.U`
	for _, tt := range []struct{ old, today, b, want string }{
		{`type T struct{ A int }; func F(T) {}`, moved + `; func F(b.U) {}`, `type U struct{ A, B int }`, ""},
		{`type T struct{ A int }`, moved, `type U struct{ B int }`, "a.T.A: removed"},
		{`type T struct{ A int }`, moved, `type U struct{ A string }`, "a.T.A: changed"},
		{`type T struct{ A int }`, moved, `type U struct{ A int; B []int }`, "a.T: cannot be compared"},
		{`type T struct{ A int }`, moved, `type e struct{ A int }; type U struct{ e }`, "a.T.A: moved"},
		{`type e struct{ A int }; type T struct{ E *e }`, moved, `type E struct{}; type U struct{ E *E }`, "a.e.A: removed"},
		{`type T int; func (T) M() {}`, moved, `type U int; func (*U) M() {}`, "a.T.M: removed"},
		{`type T int; func (*T) M(int) {}`, moved, `type U int; func (*U) M(...int) {}`, "a.T.M: changed"},
		{`type T int`, moved, `type U string`, "a.T: changed"},
		{`type T interface{ M() }`, moved, `type U interface{ M(); N() }`, "a.T: needs other methods"},
		{`type T interface{ M() }`, moved, `type U interface{ M() error }`, "a.T.M: changed"},
		{`type T int; func F(T) {}`, `import "pytasks/b"; type T int; func F(b.U) {}`, `type U int`, "a.F: changed"},
		{`func F[E any](E) {}`, `func F[E comparable](E) {}`, ``, "a.F: changed"},
		{`const C = 1`, `const C = 2`, ``, "a.C: value changed"},
		{`const C = 1`, `var C = 1`, ``, "a.C: changed"},
		{`var V []struct{ A int }`, `var V []struct{ A, B int }`, ``, "a.V: changed"},
		{`var V int`, ``, ``, "a.V: removed"},
	} {
		old, today := goAPI{}, goAPI{}
		old.compile(t, "a", tt.old)
		today.compile(t, "b", tt.b)
		today.compile(t, "a", tt.today)
		got := strings.Join(breakingChanges(old, today), "\n")
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("from %q to %q and %q: got %q, want %q", tt.old, tt.today, tt.b, got, tt.want)
		}
	}
}

// Import implements types.Importer.
func (api goAPI) Import(path string) (*types.Package, error) { return api[path], nil }

// compile adds a package with these declarations.
func (api goAPI) compile(t *testing.T, name, declarations string) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name+".go", "package "+name+"; "+declarations, 0)
	must(t, err)
	api["pytasks/"+name], err = (&types.Config{Importer: api}).Check("pytasks/"+name, files, []*ast.File{file}, nil)
	must(t, err)
}
