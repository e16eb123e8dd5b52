package taskpacks

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Pack is a set of funcs with a name and a version.
type Pack struct {
	Name    string // letters, digits and underscores; must not start with a digit
	Version string
	Funcs   []Func // their names start with "<Name>."

	// Fallback serves the types that its pattern covers and Funcs lacks. It is not listed, and may be nil. Only
	// Python packs have one; see CallSpec.
	Fallback *Func
}

// Registry holds the packs of a node. It never changes, so it is safe for concurrent use.
type Registry struct {
	packs []Pack           // sorted by name, and so are the funcs of each
	funcs map[string]*Func // by full name
}

// PackInfo describes a pack to other nodes.
type PackInfo struct {
	Name        string  `json:"name"`
	Version     string  `json:"version"`
	Kind        string  `json:"kind,omitempty"` // as in its Manifest; "" means compiled in
	Description string  `json:"description,omitempty"`
	Specs       []*Spec `json:"specs"` // sorted by name

	// Packages lists what was installed for the requirements of a Python pack, such as
	// "numpy==2.1.0". All nodes install the same versions.
	Packages []string `json:"packages,omitempty"`
	// Environment is set if Packages are those of the machine that has sent the pack.
	Environment *EnvironmentInfo `json:"environment,omitempty"`
	// Private is set if the release has Models.
	Private *PrivateParts `json:"private_parts,omitempty"`
}

// NewRegistry returns a registry of these packs. It returns an error if two packs or two funcs have
// the same name, if the name of a func does not start with the name of its pack, or if a func has
// no code or an invalid spec.
func NewRegistry(packs ...Pack) (*Registry, error) {
	r := &Registry{funcs: make(map[string]*Func)}
	seen := make(map[string]bool)
	for _, p := range packs {
		if !identifier.MatchString(p.Name) {
			return nil, fmt.Errorf("pack %q: use a name of letters, digits and underscores that does not begin with a digit",
				p.Name)
		}
		if seen[p.Name] {
			return nil, fmt.Errorf("pack %s is registered twice", p.Name)
		}
		seen[p.Name] = true

		p.Funcs = slices.Clone(p.Funcs)
		slices.SortFunc(p.Funcs, func(a, b Func) int { return cmp.Compare(a.Name, b.Name) })
		for i := range p.Funcs {
			p.Funcs[i].Code = cmp.Or(p.Funcs[i].Code, p.Version)
			if err := r.add(&p.Funcs[i], p.Name); err != nil {
				return nil, err
			}
		}
		r.packs = append(r.packs, p)
	}
	slices.SortFunc(r.packs, func(a, b Pack) int { return cmp.Compare(a.Name, b.Name) })
	return r, nil
}

func (r *Registry) add(f *Func, pack string) error {
	if rest, ok := strings.CutPrefix(f.Name, pack+"."); !ok || rest == "" {
		return fmt.Errorf("pack %s: func %q: use a name that begins with %q, such as %q",
			pack, f.Name, pack+".", pack+".main.add")
	}
	if f.run == nil {
		return fmt.Errorf("pack %s: func %s has no code: make it with Define or NewFunc", pack, f.Name)
	}
	if r.funcs[f.Name] != nil {
		return fmt.Errorf("pack %s: func %s is defined twice", pack, f.Name)
	}
	if err := f.Validate(); err != nil {
		return fmt.Errorf("pack %s: %w", pack, err)
	}
	r.funcs[f.Name] = f
	return nil
}

// Func returns the func with this full name, or with a pattern that covers it.
func (r *Registry) Func(name string) (*Func, bool) { return Find(r.funcs, name) }

// Packs returns the packs, sorted by name. The caller must not change them.
func (r *Registry) Packs() []Pack { return slices.Clone(r.packs) }

// Specs returns the signatures of all funcs, sorted by pack and name. The caller must not change
// them.
func (r *Registry) Specs() []*Spec {
	specs := make([]*Spec, 0, len(r.funcs))
	for _, info := range r.PackInfos() {
		specs = append(specs, info.Specs...)
	}
	return specs
}

// PackInfos describes the node's packs to other nodes. Nodes with the same packs return the same
// value.
func (r *Registry) PackInfos() []PackInfo {
	infos := make([]PackInfo, 0, len(r.packs))
	for _, p := range r.packs {
		specs := make([]*Spec, len(p.Funcs))
		for i := range p.Funcs {
			specs[i] = &p.Funcs[i].Spec
		}
		infos = append(infos, PackInfo{Name: p.Name, Version: p.Version, Specs: specs})
	}
	return infos
}

// CutCelery removes the method with which Celery calls a task from the name of a func: it returns
// "test.main.add" for "test.main.add.delay". found is false for other names.
func CutCelery(funcName string) (name string, found bool) {
	for _, method := range []string{".delay", ".apply_async", ".apply", ".s", ".si"} {
		if name, found = strings.CutSuffix(funcName, method); found {
			return name, true
		}
	}
	return funcName, false
}

// PackOf returns the pack in the full name of a func: "test" for "test.main.add".
func PackOf(funcName string) string {
	pack, _, _ := strings.Cut(funcName, ".")
	return pack
}
