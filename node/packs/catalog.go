package packs

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"debug/elf"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks"
)

// Catalog lists all task types that the cluster can run. If several packs have the same name, it
// uses the installed pack, or else the one compiled into this program, or else one compiled into
// other nodes, or else a script. It is safe for concurrent use, except for Update.
type Catalog struct {
	// Records has the latest record of each pack, as fsm.State does. Pack.Runs changes without an
	// Update. nil means the records of the last Update. Set it before the catalog is used.
	Records interface{ Pack(name string) *fsm.Pack }

	compiled *taskpacks.Registry
	log      *slog.Logger
	types    atomic.Pointer[map[string]taskType]     // by name
	releases atomic.Pointer[map[string]releaseSpecs] // by "pack@release"
	packs    atomic.Pointer[map[string]*fsm.Pack]    // by name
	parsed   atomic.Pointer[parsedPacks]             // of the nodes
	version  atomic.Uint64

	installed atomic.Uint64 // log index of the latest installation
}

// releaseSpecs are the task types of an installed release.
type releaseSpecs struct {
	index    uint64                            // log index of its installation
	specs    func() map[string]*taskpacks.Spec // by name; reads them when they are first needed
	unlisted map[string]*taskpacks.Spec        // see taskpacks.Pack.Fallback
}

type taskType struct {
	spec    *taskpacks.Spec
	release string // of its pack; empty if the pack is compiled in
}

// NewCatalog returns a catalog of the packs that are compiled into this program.
func NewCatalog(compiled *taskpacks.Registry, log *slog.Logger) *Catalog {
	c := &Catalog{compiled: compiled, log: log}
	c.releases.Store(&map[string]releaseSpecs{})
	c.parsed.Store(&parsedPacks{})
	c.Update(nil, nil)
	return c
}

// Update replaces the contents of the catalog, using the given records from the state. An installed
// pack hides all task types of a compiled pack with the same name, and that pack hides those of a
// script.
func (c *Catalog) Update(nodes []*fsm.Node, packs []*fsm.Pack) {
	c.updateReleases(packs)
	types := map[string]taskType{}
	installed := map[string]bool{}
	addCurrent := func(p *fsm.Pack) {
		installed[p.Name] = true
		for _, s := range (*c.releases.Load())[p.Name+"@"+p.Current].all() {
			types[s.Name] = taskType{s, p.Current}
		}
	}
	for _, p := range packs {
		if !taskpacks.IsScript(p.Current) {
			addCurrent(p)
		}
	}
	addCompiled := func(specs []*taskpacks.Spec) {
		for _, s := range specs {
			if !installed[taskpacks.PackOf(s.Name)] {
				types[s.Name] = taskType{spec: s}
			}
		}
	}
	nodes = slices.CompactFunc(slices.Clone(nodes), func(a, b *fsm.Node) bool { return bytes.Equal(a.Packs, b.Packs) })
	parsed := c.parsed.Load().next(nodes, c.log)
	c.parsed.Store(&parsed)
	for _, n := range nodes {
		for _, p := range parsed.of(n, c.log) {
			addCompiled(p.Specs)
		}
	}
	addCompiled(c.compiled.Specs()) // after the other nodes: this node checks requests against its own version
	compiled := map[string]bool{}
	for name := range types {
		compiled[taskpacks.PackOf(name)] = true
	}
	for _, p := range packs {
		if taskpacks.IsScript(p.Current) && !compiled[p.Name] && !p.FindRelease(p.Current).GetUnlisted() {
			addCurrent(p)
		}
	}
	latest := uint64(0)
	for _, p := range packs {
		for _, r := range p.Releases {
			if !r.Script {
				latest = max(latest, r.InstalledIndex)
			}
		}
	}
	c.installed.Store(latest)
	c.types.Store(&types)
	c.version.Add(1)
}

// Version returns a number that changes with every update.
func (c *Catalog) Version() uint64 { return c.version.Load() }

// Installed returns the log index of the latest installation of a pack. Scripts do not count.
func (c *Catalog) Installed() uint64 { return c.installed.Load() }

// Spec returns the signature of a task type and the release of its pack, which is empty if the pack
// is compiled in.
func (c *Catalog) Spec(name string) (*taskpacks.Spec, string, bool) {
	t, ok := taskpacks.Find(*c.types.Load(), name)
	return t.spec.For(name), t.release, ok
}

// updateReleases lists the installed releases. It keeps what it has already read, because a log entry
// waits for this.
func (c *Catalog) updateReleases(packs []*fsm.Pack) {
	old, releases, byName := *c.releases.Load(), map[string]releaseSpecs{}, map[string]*fsm.Pack{}
	for _, p := range packs {
		byName[p.Name] = p
		for _, r := range p.Releases {
			key := p.Name + "@" + r.Release
			if known, ok := old[key]; ok && known.index == r.InstalledIndex {
				releases[key] = known
				continue
			}
			var unlisted map[string]*taskpacks.Spec
			if r.Kind == taskpacks.PackPython {
				calls := taskpacks.CallSpec(p.Name)
				unlisted = map[string]*taskpacks.Spec{calls.Name: calls}
			}
			read := sync.OnceValue(func() map[string]*taskpacks.Spec {
				specs := map[string]*taskpacks.Spec{}
				for _, s := range validSpecs(infoOf(r, p.Name, c.log).Specs, c.log) {
					s.Settings = r.Script && r.Kind == taskpacks.PackPython
					specs[s.Name] = s
				}
				return specs
			})
			releases[key] = releaseSpecs{index: r.InstalledIndex, specs: read, unlisted: unlisted}
		}
	}
	c.releases.Store(&releases)
	c.packs.Store(&byName)
}

// all returns the task types, none if there is no such release.
func (r releaseSpecs) all() map[string]*taskpacks.Spec {
	if r.specs == nil {
		return nil
	}
	return r.specs()
}

// SpecIn returns a signature as a certain release of its pack defines it, or nil if that release does
// not have it. installed is false if the cluster does not have the release.
func (c *Catalog) SpecIn(name, release string) (spec *taskpacks.Spec, installed bool) {
	r, installed := (*c.releases.Load())[fsm.PackKey(name, release)]
	spec, ok := taskpacks.Find(r.all(), name)
	if !ok {
		spec, _ = taskpacks.Find(r.unlisted, name)
	}
	return spec.For(name), installed
}

// IsApplication reports whether the release with an fsm.PackKey needs all variables of its pack to be imported.
func (c *Catalog) IsApplication(key string) bool {
	for _, s := range (*c.releases.Load())[key].all() {
		if s.AllSecrets {
			return true
		}
	}
	return false
}

// NewerScript returns the version of a script that has the task type and that the user has run or sent
// last. It returns "" if that version is release. Callers without an account cannot send scripts. For
// them, it looks for versions of the user who sent release.
func (c *Catalog) NewerScript(name, release, user string) string {
	p := (*c.packs.Load())[taskpacks.PackOf(name)]
	if c.Records != nil {
		p = c.Records.Pack(taskpacks.PackOf(name))
	}
	given := p.FindRelease(release)
	if spec, _ := c.SpecIn(name, release); given.GetUnlisted() || spec != nil && spec.RunsCode {
		// Such a call was made for exactly this code, and another script may lack its function.
		return ""
	}
	if user == "" {
		if len(given.GetUsers()) == 0 {
			return ""
		}
		user = given.Users[0]
	}
	versions := p.LatestRuns(user)
	for _, r := range slices.Backward(p.GetReleases()) { // below level 3, only the order of their arrival is known
		if r.Release == release || r.Script && slices.Contains(r.Users, user) {
			versions = append(versions, r.Release)
		}
	}
	for _, version := range versions {
		if version == release {
			break
		}
		r := p.FindRelease(version)
		if spec, _ := c.SpecIn(name, version); spec != nil && r != nil && !r.Removing && !r.Unlisted {
			return version
		}
	}
	return ""
}

// Specs returns all signatures, sorted by name.
func (c *Catalog) Specs() []*taskpacks.Spec {
	var out []*taskpacks.Spec
	for _, t := range *c.types.Load() {
		out = append(out, t.spec)
	}
	slices.SortFunc(out, func(a, b *taskpacks.Spec) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// InstalledTypes returns the sorted names of the task types of installed and compiled packs. It leaves
// out patterns, and scripts, which come and go with each run.
func (c *Catalog) InstalledTypes() []string {
	var names []string
	for name, t := range *c.types.Load() {
		if !t.spec.IsPattern() && !taskpacks.IsScript(t.release) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// infoOf returns the description of a release.
func infoOf(r *fsm.PackRelease, pack string, log *slog.Logger) (info taskpacks.PackInfo) {
	if err := json.Unmarshal(r.Info, &info); err != nil {
		log.Warn("could not read the description of a pack", "pack", pack, "release", r.Release, "err", err)
	}
	completeCodes(&info, r.Release)
	return info
}

// validSpecs returns the specs without invalid ones. A node with a newer version may have written
// specs that this version does not understand.
func validSpecs(specs []*taskpacks.Spec, log *slog.Logger) []*taskpacks.Spec {
	return slices.DeleteFunc(specs, func(s *taskpacks.Spec) bool {
		if s == nil {
			return true
		}
		err := s.Validate()
		if err != nil {
			log.Warn("ignoring the invalid signature of a task type", "err", err)
		}
		return err != nil
	})
}

// kindGo is the kind of compiled packs.
const kindGo = "go"

// views returns all packs of the cluster, sorted by name: installed packs, and compiled packs that
// no installed pack replaces. It also returns packs that are compiled only into nodes that are
// down, because their tasks wait for these nodes. But it does not list these nodes as able to run
// the pack.
func views(state State, log *slog.Logger) []httpapi.PackView {
	var out []httpapi.PackView
	installed, nodes := map[string]bool{}, packsOfNodes(state, log)
	for _, p := range state.Packs() {
		// A script may have the name of a compiled pack. It does not replace that pack.
		installed[p.Name] = !taskpacks.IsScript(p.Current)
		out = append(out, installedView(state, p, p.Current, nodes, log))
	}
	out = append(compiledViews(nodes, installed), out...)
	slices.SortStableFunc(out, func(a, b httpapi.PackView) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func packsOfNodes(state State, log *slog.Logger) map[*fsm.Node][]nodePack {
	nodes, records := map[*fsm.Node][]nodePack{}, state.Nodes()
	parsed := parsedPacks{}.next(records, log)
	for _, n := range records {
		if !n.Gone {
			nodes[n] = parsed.of(n, log)
		}
	}
	return nodes
}

// installedView returns a pack as one of its releases defines it.
func installedView(
	state State, p *fsm.Pack, release string, nodes map[*fsm.Node][]nodePack, log *slog.Logger,
) httpapi.PackView {
	v := httpapi.PackView{
		Name: p.Name, Release: release, Script: taskpacks.IsScript(release), Nodes: []httpapi.PackNode{},
	}
	for _, r := range p.Releases {
		v.Releases = append(v.Releases, httpapi.PackRelease{
			Release: r.Release, Version: r.Version, SHA256: hex.EncodeToString(r.Digest), Size: r.Size,
			Current: r.Release == p.Current, Script: r.Script, InstalledAt: time.UnixMilli(r.InstalledMs).UTC(),
			Unfinished: state.PackTasks(p.Name + "@" + r.Release),
		})
		if len(r.Users) > 0 {
			v.Releases[len(v.Releases)-1].InstalledBy = r.Users[0]
		}
		if r.Release == release {
			info := infoOf(r, p.Name, log)
			v.Version, v.Kind = r.Version, r.Kind
			v.Description, v.Tasks, v.Packages = info.Description, taskViews(validSpecs(info.Specs, log)), info.Packages
			v.Environment = environmentView(&info)
			v.Application = slices.ContainsFunc(info.Specs, func(s *taskpacks.Spec) bool { return s != nil && s.AllSecrets })
		}
	}
	for n, packs := range nodes {
		if n.Down {
			continue
		}
		status, isWanted := httpapi.PackNode{Name: n.Name, Status: httpapi.PackPreparing}, !v.Script
		for _, e := range packs {
			if e.Name == p.Name && e.Release == release {
				status.Status, status.Error, status.Warning, isWanted = e.Status, e.Error, e.Warning, true
			}
		}
		// An invited node gets only the packs that it has work in.
		if isWanted && n.Invited == nil || status.Status != httpapi.PackPreparing {
			v.Nodes = append(v.Nodes, status)
		}
	}
	sortNodes(v.Nodes)
	return v
}

func sortNodes(nodes []httpapi.PackNode) {
	slices.SortFunc(nodes, func(a, b httpapi.PackNode) int { return cmp.Compare(a.Name, b.Name) })
}

func compiledViews(nodes map[*fsm.Node][]nodePack, installed map[string]bool) []httpapi.PackView {
	views := map[string]*httpapi.PackView{}
	// The first node with a pack describes it, so those that are up come first. An invited node describes none.
	rank := func(n *fsm.Node) int {
		switch {
		case n.Invited != nil:
			return 2
		case n.Down:
			return 1
		}
		return 0
	}
	for _, n := range slices.SortedFunc(maps.Keys(nodes), func(a, b *fsm.Node) int { return rank(a) - rank(b) }) {
		for _, e := range nodes[n] {
			v := views[e.Name]
			if e.Release != "" || installed[e.Name] || v == nil && n.Invited != nil {
				continue
			}
			if v == nil {
				v = &httpapi.PackView{
					Name: e.Name, Version: e.Version, Kind: kindGo, Description: e.Description,
					Tasks: taskViews(e.Specs), Nodes: []httpapi.PackNode{},
				}
				views[e.Name] = v
			}
			if !n.Down {
				v.Nodes = append(v.Nodes, httpapi.PackNode{Name: n.Name, Status: httpapi.PackReady})
			}
		}
	}
	var out []httpapi.PackView
	for _, v := range views {
		sortNodes(v.Nodes)
		out = append(out, *v)
	}
	return out
}

// cacheView returns true for results of any age, a number of seconds, or nil.
func cacheView(age time.Duration) any {
	switch age {
	case 0:
		return nil
	case taskpacks.AnyAge:
		return true
	}
	return age.Seconds()
}

func taskViews(specs []*taskpacks.Spec) []httpapi.PackTask {
	out := []httpapi.PackTask{}
	for _, s := range specs {
		task := httpapi.PackTask{
			Type: s.Name, Doc: s.Doc, Protected: s.Protected, RunsCode: s.RunsCode,
			Timeout: s.Timeout.Seconds(), Expires: s.Expires.Seconds(), Deadline: s.Deadline.Seconds(),
			Cache: cacheView(s.Cache), Version: s.Version, MaxAttempts: s.MaxAttempts, RetryOn: s.RetryOn,
			Secrets: s.Secrets, Schema: s.Schema(), Code: s.Code,
		}
		task.Exact, task.Concurrency, task.Release, task.OnAbort = s.Exact, s.Concurrency, s.Release, s.OnAbort
		task.KeepWorkers = s.KeepWorkers
		task.LostAfter = s.LostAfter.Seconds()
		task.Priority = s.Priority
		for i := range s.Params {
			if task.Annotations == nil {
				task.Annotations = map[string]string{}
			}
			if p := &s.Params[i]; p.Variadic == taskpacks.VariadicKwargs {
				task.Annotations["**"] = s.Kwargs().String()
			} else {
				task.Annotations[p.Name] = p.Type.String()
			}
		}
		if s.Schedule != nil {
			task.Schedule = s.Schedule
		}
		if s.Returns != nil {
			task.Returns = s.Returns.Schema()
		}
		out = append(out, task)
	}
	return out
}

// The rest of this file decides what counts as the code of a task (taskpacks.Spec.Code), apart from the digests
// that the package pytasks computes in _source/digests.py.

// codeDigits is the length of a digest of code.
const codeDigits = 16

// trustedDigest matches the digests of _source/digests.py. Those with 12 digits, which older nodes store, stay
// the same after some edits that change answers.
var trustedDigest = regexp.MustCompile(fmt.Sprintf("^[0-9a-f]{%d}$", codeDigits))

// completeCodes corrects the codes in the stored description of a release. It replaces digests that
// cannot be trusted with the release, and adds the versions of the packages: the same requirements
// may install other versions tomorrow.
func completeCodes(info *taskpacks.PackInfo, release string) {
	for _, spec := range info.Specs {
		if spec == nil {
			continue
		}
		if !trustedDigest.MatchString(spec.Code) {
			spec.Code = release
		}
		packages := info.Packages
		if info.Environment != nil { // a package can change and keep its version
			packages = []string{info.Environment.ID}
		}
		if len(packages) > 0 {
			sum := sha256.Sum256([]byte(spec.Code + "\n" + strings.Join(packages, "\n")))
			spec.Code = hex.EncodeToString(sum[:])[:codeDigits]
		}
	}
}

// WithProgramCode returns a copy of the packs that are compiled into this program, in which each func
// without a Code has one that changes with the program. The version of a pack is not enough, because
// authors forget to change it.
func WithProgramCode(compiled []taskpacks.Pack) []taskpacks.Pack {
	path, _ := os.Executable() // without a path, programDigest fails
	digest, err := programDigest(path)
	if err != nil { // the program may have changed, so each start counts as a change
		digest = rand.Text()
	}
	compiled = slices.Clone(compiled)
	for i := range compiled {
		p := &compiled[i]
		p.Funcs = slices.Clone(p.Funcs)
		for j := range p.Funcs {
			if p.Funcs[j].Code == "" {
				p.Funcs[j].Code = p.Version + "+" + digest
			}
		}
	}
	return compiled
}

// programDigest returns a digest of a program. If the linker has put a hash into the file, it reads
// only that.
func programDigest(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	var content io.Reader = file
	if program, err := elf.NewFile(file); err == nil {
		const minNote = 64 // bytes; a shorter note has an id that somebody chose with -buildid
		if note := program.Section(".note.go.buildid"); note != nil && note.Size >= minNote {
			content = note.Open()
		}
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, content); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil))[:codeDigits], nil
}
