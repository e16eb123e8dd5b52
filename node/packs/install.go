package packs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/fetch"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/secretfiles"
)

const (
	// commitTimeout limits one write to the log.
	commitTimeout = 10 * time.Second
	// removeTimeout limits the removal of a pack, which may have to end many tasks.
	removeTimeout = time.Minute
	// maxInfo limits the description of a release in the log, in bytes of JSON.
	maxInfo = 1 << 20
)

// errCallsNeedUpgrade refuses a release that older nodes would serve without checking the scope packs:write.
var errCallsNeedUpgrade = fsm.ErrUpgradeNeeded.WithMessage("Calls of arbitrary functions need the new release on " +
	"all nodes. Finish the upgrade of the cluster; `pytasks cluster status` shows what is missing.")

// InstallerConfig configures an Installer. All fields are required, except Fault, WatchPacks and
// Environments.
type InstallerConfig struct {
	Node       string // name of this node, for errors
	Queue      Queue
	Fetch      *fetch.Client
	Indexes    []string                    // URLs or files that list packs by name
	MaxSize    int64                       // maximum size of an archive, in bytes
	CatchUp    func(context.Context) error // waits until the local state has applied everything committed so far
	Wanted     []string                    // names of packs that Run installs
	Registered func() bool                 // reports whether the cluster has registered this node
	Level      func() uint32               // returns the cluster level
	Fault      fsm.Fault                   // injects faults in tests
	// WatchPacks is fsm.State.WatchPacks. Without it, an installation is dropped if no request waits for it.
	WatchPacks func() (changed func(name string) bool)
	// Environments is required for packs that bring their Python packages.
	Environments EnvironmentConfig
}

// Queue writes changes of packs to the log.
type Queue interface {
	PackPut(ctx context.Context, c *fsm.PackPut) error
	PackUse(ctx context.Context, c *fsm.PackUse) (*fsm.Outcome, error)
	PackRemove(ctx context.Context, c *fsm.PackRemove) (*fsm.Outcome, error)
}

// Installer changes which packs the cluster has. It implements httpapi.Packs.
type Installer struct {
	cfg    InstallerConfig
	loader *Loader
	jobs   jobs
}

// NewInstaller returns an Installer. It opens new releases with the loader before it installs them.
// The caller must call Close.
func NewInstaller(cfg InstallerConfig, loader *Loader) *Installer {
	return &Installer{cfg: cfg, loader: loader}
}

// Run installs the packs in InstallerConfig.Wanted that the cluster does not have yet, neither
// installed nor compiled in. It does not update a pack: a restarted node must not decide which
// release the cluster uses. Run retries until it has succeeded or ctx ends.
func (i *Installer) Run(ctx context.Context) error {
	const firstPause, maxPause = time.Second, time.Minute
	missing, pause := i.cfg.Wanted, firstPause
	for len(missing) > 0 {
		if i.cfg.Registered() {
			missing = i.installMissing(ctx, missing)
			pause = min(2*pause, maxPause)
		}
		if !loops.Sleep(ctx, pause) {
			return nil
		}
	}
	return nil
}

// installMissing returns the packs that it could not install.
func (i *Installer) installMissing(ctx context.Context, names []string) (failed []string) {
	for _, name := range names {
		if slices.ContainsFunc(i.List(), func(p httpapi.PackView) bool { return p.Name == name }) {
			continue
		}
		p, err := i.Install(ctx, httpapi.PackSource{Index: name})
		if err != nil {
			i.loader.log.Error("could not install pack", "pack", name, "err", err)
			failed = append(failed, name)
		}
		for _, text := range p.Warnings {
			i.loader.log.Warn("installed a pack with a problem", "pack", name, "problem", text)
		}
	}
	return failed
}

// List returns all packs of the cluster, sorted by name.
func (i *Installer) List() []httpapi.PackView { return views(i.loader.cfg.State, i.loader.log) }

// Release returns a pack as one of its releases defines it. ok is false if it is not installed.
func (i *Installer) Release(name, release string) (v httpapi.PackView, ok bool) {
	state := i.loader.cfg.State
	p := state.Pack(name)
	if p.FindRelease(release) == nil {
		return httpapi.PackView{}, false
	}
	return installedView(state, p, release, packsOfNodes(state, i.loader.log), i.loader.log), true
}

// OpenArchive opens the archive of a release. The error is fsm.ErrNotFound if it is not installed.
func (i *Installer) OpenArchive(ctx context.Context, name, release string) (io.ReadSeekCloser, error) {
	if r := i.loader.cfg.State.Pack(name).FindRelease(release); r != nil {
		return i.loader.cfg.Blobs.Open(ctx, blob.Digest(r.Digest), r.Size)
	}
	return nil, fsm.ErrNotFound
}

// install installs a pack on the whole cluster. It first opens the pack on this node, then copies
// the archive to a majority of the voters, and only then writes the release to the log. So the log
// never lists a release that no node can run, or whose archive could be lost with one node. If a
// step fails, only the archive stays on disk, until the next removal of unused blobs.
func (i *Installer) install(ctx context.Context, job *installation) (httpapi.PackView, error) {
	u, err := i.unpackNew(ctx, job.packArchive)
	if err != nil {
		return httpapi.PackView{}, packError(err)
	}
	defer u.discard()
	// A node that has just joined does not know the level yet. An application needs the latest variables.
	if i.cfg.Level() < fsm.Level3 || isPackedApplication(u.dir) {
		catchUp, cancel := context.WithTimeout(ctx, commitTimeout)
		err := i.cfg.CatchUp(catchUp)
		cancel()
		if err != nil {
			return httpapi.PackView{}, err
		}
	}
	if isPackedApplication(u.dir) {
		i.awaitLevel(ctx, fsm.Level3)
	}
	parts, private, err := i.partsFor(ctx, u.dir)
	if err != nil {
		return httpapi.PackView{}, err
	}
	defer i.pin(parts)()
	r, info, err := i.openWithDependencies(ctx, u, parts)
	if err != nil {
		return httpapi.PackView{}, packError(err)
	}
	defer i.loader.endInstall(r)
	digest, size := u.digest, u.size
	if slices.ContainsFunc(info.Specs, (*taskpacks.Spec).NeedsLevel3) && i.cfg.Level() < fsm.Level3 {
		return httpapi.PackView{}, errCallsNeedUpgrade
	}
	sharesGPU := func(s *taskpacks.Spec) bool { return s.GPUShare > 0 }
	if slices.ContainsFunc(info.Specs, sharesGPU) && !i.awaitLevel(ctx, fsm.Level5) {
		return httpapi.PackView{}, packError(errors.New("older nodes cannot share a GPU; finish the upgrade of the " +
			"cluster, or ask for whole GPUs"))
	}
	// Another request may have closed the release since it was described.
	opened := cmp.Or(i.loader.openedOf(r), &packdir.Opened{Manifest: &taskpacks.Manifest{}})
	info.Private = private
	infoJSON, err := encodeInfo(info)
	if err != nil {
		return httpapi.PackView{}, packError(err)
	}
	if err := i.cfg.Fault.At("packs.spread.before"); err != nil {
		return httpapi.PackView{}, err
	}
	if err := i.loader.cfg.Blobs.Replicate(ctx, digest, size); err != nil {
		return httpapi.PackView{}, err
	}
	if err := i.keepParts(ctx, r.parts); err != nil {
		return httpapi.PackView{}, err
	}
	if err := i.cfg.Fault.At("packs.commit.before"); err != nil {
		return httpapi.PackView{}, err
	}
	commit, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	actor, err := i.checkStillWanted(commit, job, r.pack)
	if err != nil {
		return httpapi.PackView{}, err
	}
	err = i.cfg.Queue.PackPut(fsm.WithActor(commit, actor), &fsm.PackPut{
		Name: r.pack, Release: r.id, Version: info.Version, Digest: digest[:], Size: size, Kind: info.Kind, Info: infoJSON,
		Script: taskpacks.IsScript(r.id), Unlisted: opened.Manifest.Calls, Parts: r.parts,
	})
	if err != nil {
		return httpapi.PackView{}, err
	}
	v, err := i.viewCommitted(commit, r.pack, r.id)
	if err == nil && len(r.parts) > 0 { // only now, because the old scripts have kept the parts that this one shares
		i.trim(fsm.WithActor(ctx, actor), actor.GetUser(), i.cfg.Environments.Quota, r.id)
	}
	v.Warnings, v.Libraries = slices.Concat(u.warnings, opened.Warnings), opened.Libraries
	if err == nil && !slices.Equal(i.loader.packagesOf(r), info.Packages) {
		// Another node installed the same release at the same time, and the log has the package
		// versions that it chose.
		i.loader.reopen(r)
	}
	return v, err
}

// openNew opens a new release on this node. If it succeeds, the caller must call endInstall.
func (i *Installer) openNew(ctx context.Context, u *upload, parts []*fsm.Blob) (*release, *taskpacks.PackInfo, error) {
	m, err := taskpacks.ReadManifest(u.dir, u.name, packdir.NameOf(u.root))
	if err != nil {
		return nil, nil, err
	}
	if err := m.CheckInstall(i.cfg.Level() >= fsm.Level3); err != nil {
		return nil, nil, err
	}
	for _, task := range m.Tasks {
		if task.Version != "" && i.cfg.Level() < fsm.Level6 {
			return nil, nil, errors.New("older nodes do not know the version of a task; finish the upgrade of the cluster")
		}
	}
	if u.onlyScript && !taskpacks.IsScript(m.Version+"+") {
		return nil, nil, fsm.ErrForbidden.WithMessage("A submitted program cannot install a pack. Do that on your machine.")
	}
	if err := i.checkOwner(fsm.ActorFrom(ctx), m); err != nil {
		return nil, nil, err
	}
	if m.NeedsLevel4() && !i.awaitLevel(ctx, fsm.Level4) {
		return nil, nil, errors.New("older nodes cannot read npm's package.json; finish the upgrade of the cluster, or " +
			"list the file in " + archive.IgnoreFile)
	}
	if err := packdir.CheckNew(u.dir, m); err != nil {
		return nil, nil, err
	}
	if err := packdir.CheckBelowLevel5(u.dir, m); err != nil && !i.awaitLevel(ctx, fsm.Level5) {
		return nil, nil, err
	}
	if m.Calls && i.cfg.Level() < fsm.Level3 {
		return nil, nil, errCallsNeedUpgrade
	}
	r := i.loader.beginInstall(m.Name, releaseOf(m, u.digest), u.digest, u.size, parts)
	if err := i.loader.prepare(taskpacks.WithCall(ctx, taskpacks.Call{Node: i.cfg.Node}), r, u.unpacked); err != nil {
		i.loader.endInstall(r)
		return nil, nil, err
	}
	info, err := i.loader.describe(r)
	if err != nil {
		i.loader.endInstall(r)
		return nil, nil, err
	}
	return r, info, nil
}

// checkOwner refuses a release that would replace another user's pack, before its slow preparation. Apply checks that
// again, but it does not know the compiled packs, which an installed one would hide.
func (i *Installer) checkOwner(actor *fsm.Actor, m *taskpacks.Manifest) error {
	if !actor.GetOwnOnly() || taskpacks.IsScript(m.Version+"+") {
		return nil
	}
	if refusal := i.loader.cfg.State.Pack(m.Name).RefuseInstall(actor); refusal != nil {
		return refusal.Err()
	}
	if slices.ContainsFunc(i.List(), func(p httpapi.PackView) bool { return p.Name == m.Name && p.Releases == nil }) {
		return fsm.ErrForbidden.WithMessage("The pack " + m.Name + " is compiled into the nodes. " +
			"Install yours with another --name. To replace it for all users, you need the `tasks:write` scope.")
	}
	return nil
}

// releaseOf returns the name of a release: its version and the beginning of its hash. Clients refer to
// the release of a script before they upload it. So a script's name has more of the hash: nobody else can
// upload different code under that name first.
func releaseOf(m *taskpacks.Manifest, d blob.Digest) string {
	digits := 12
	if taskpacks.IsScript(m.Version + "+") {
		digits = 32
	}
	return m.Version + "+" + d.String()[:digits]
}

func encodeInfo(info *taskpacks.PackInfo) ([]byte, error) {
	text, err := json.Marshal(info)
	if err != nil {
		return nil, fmt.Errorf("describe pack %s: %w", info.Name, err)
	}
	if len(text) > maxInfo {
		return nil, fmt.Errorf("the description of pack %s has %d bytes, but the limit is %d; "+
			"the pack has too many tasks, or their documentation is too long", info.Name, len(text), maxInfo)
	}
	return text, nil
}

// Use makes new tasks run on another release of a pack. An empty release means the previous one.
// The command always names the release: a command that only said "the previous one" would go back
// two releases if it were committed twice.
func (i *Installer) Use(ctx context.Context, name, release string) (httpapi.PackView, error) {
	if release == "" {
		if err := i.cfg.CatchUp(ctx); err != nil {
			return httpapi.PackView{}, err
		}
		p := i.loader.cfg.State.Pack(name)
		if p == nil {
			return httpapi.PackView{}, fsm.ErrNotFound
		}
		if release = p.Previous; release == "" {
			return httpapi.PackView{}, &httpapi.PackError{
				Message: fmt.Sprintf("pack %s has no release before %s", name, p.Current),
			}
		}
	}
	if _, err := i.cfg.Queue.PackUse(ctx, &fsm.PackUse{Name: name, Release: release}); err != nil {
		return httpapi.PackView{}, err
	}
	return i.viewCommitted(ctx, name, release)
}

// viewCommitted returns a release of a pack after the local state has applied everything committed so
// far.
func (i *Installer) viewCommitted(ctx context.Context, name, release string) (httpapi.PackView, error) {
	if err := i.cfg.CatchUp(ctx); err != nil {
		return httpapi.PackView{}, fsm.ErrUnknown // ErrNoLeader would say that nothing has changed
	}
	if v, ok := i.Release(name, release); ok {
		return v, nil
	}
	return httpapi.PackView{}, fsm.ErrNotFound // removed by another request
}

// Remove removes a release of a pack, or the whole pack if release is empty. If unfinished tasks
// need it, Remove returns an error. With force, it makes these tasks fail instead.
func (i *Installer) Remove(ctx context.Context, name, release string, force bool) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	out, err := i.cfg.Queue.PackRemove(ctx, &fsm.PackRemove{Name: name, Release: release, Force: force})
	if errors.Is(err, fsm.ErrPackBusy) && out.GetCount() > 0 {
		return packBusy(name, out.Count, out.Owners)
	}
	return err
}

// packBusy returns fsm.ErrPackBusy with the number of tasks that need the pack. Their owners may be empty.
func packBusy(pack string, count uint64, owners []string) error {
	tasks, them := "tasks need", "them"
	if count == 1 {
		tasks, them = "task needs", "it"
	}
	if len(owners) > 0 {
		pack += " (submitted by " + fsm.ListUsers(owners) + ")"
	}
	return fsm.ErrPackBusy.WithMessage(fmt.Sprintf("%d unfinished %s pack %s; wait for %[4]s or cancel %[4]s, "+
		"or remove the pack with force (--force) to make %[4]s fail", count, tasks, pack, them))
}

// packError turns err into an httpapi.PackError, which means that the pack is wrong. It does not
// change errors with other causes: a cancelled request, a release that was closed again, an
// unfinished upgrade, a missing right, and disk errors.
func packError(err error) error {
	switch {
	case errors.Is(err, context.Canceled), errors.Is(err, errNotReady), errors.Is(err, errCallsNeedUpgrade),
		errors.Is(err, fsm.ErrForbidden):
		return err
	case errors.As(err, new(*fs.PathError)) && !errors.As(err, new(*archive.Error)) && !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return &httpapi.PackError{Message: err.Error(), Traceback: packdir.Traceback(err)}
}

// receive stores the archive of a pack on this node and verifies its hash. If the pack comes from
// an index, receive completes from.
func (i *Installer) receive(ctx context.Context, from *httpapi.PackSource) (d blob.Digest, size int64, err error) {
	if from.Index != "" {
		e, err := i.cfg.Fetch.Find(ctx, i.cfg.Indexes, from.Index)
		if err != nil {
			return d, 0, packError(err)
		}
		from.URL, from.Name = e.Link, from.Index
		from.SHA256 = cmp.Or(from.SHA256, e.SHA256)
	}
	var want blob.Digest
	if from.SHA256 != "" {
		if want, err = blob.ParseDigest(from.SHA256); err != nil {
			return d, 0, packError(err)
		}
	}
	if from.URL != "" {
		d, size, err = i.download(ctx, from.URL)
	} else {
		d, size, err = i.loader.cfg.Blobs.Put(from.Archive, i.cfg.MaxSize)
	}
	switch {
	case errors.As(err, new(*http.MaxBytesError)):
		return d, 0, err
	case errors.Is(err, blob.ErrTooLarge), errors.Is(err, fetch.ErrTooLarge):
		return d, 0, packError(fmt.Errorf("the archive is larger than %d bytes (--max-pack)", i.cfg.MaxSize))
	case err != nil && from.URL != "":
		return d, 0, packError(err)
	case err != nil:
		return d, 0, packError(fmt.Errorf("could not receive the archive: %w", err))
	case from.SHA256 != "" && d != want:
		return d, 0, packError(fmt.Errorf("the archive has the SHA-256 %s, but %s was expected; "+
			"it was changed, or it is a different archive", d, want))
	}
	return d, size, nil
}

// download stores the file at a URL.
func (i *Installer) download(ctx context.Context, url string) (blob.Digest, int64, error) {
	r, w := io.Pipe()
	failed := make(chan error, 1)
	go func() { // ends at the latest when r is closed
		_, err := i.cfg.Fetch.Get(ctx, url, w)
		failed <- err // before closing the pipe, so that the error is available when Put returns
		w.CloseWithError(err)
	}()
	d, size, err := i.loader.cfg.Blobs.Put(r, i.cfg.MaxSize)
	_ = r.CloseWithError(err)
	if err == nil || errors.Is(err, blob.ErrTooLarge) {
		return d, size, err
	}
	select {
	case err = <-failed: // the cause; the error of Put only says that the pipe was closed
	default:
	}
	return d, 0, err
}

// upload is an archive that is about to be installed, and its files.
type upload struct {
	packArchive
	*unpacked
	warnings []string
}

// unpackNew unpacks an archive for its installation. If it has a project as its author keeps it, unpackNew packs that
// as `pytasks pack install DIR` does, and returns the new archive. So the other nodes never get its .env.
func (i *Installer) unpackNew(ctx context.Context, a packArchive) (*upload, error) {
	u, refusal := i.loader.unpack(ctx, a.digest, a.size)
	if _, ok := errors.AsType[*archive.Error](refusal); refusal != nil && !ok {
		return nil, refusal
	}
	if refusal == nil {
		if isPackedApplication(u.dir) {
			return &upload{packArchive: a, unpacked: u}, nil
		}
		is, declared, err := packdir.IsApplication(u.dir)
		if !is && err == nil {
			return &upload{packArchive: a, unpacked: u}, nil
		}
		if !declared && i.isInstalledPlain(u, a.name) {
			return &upload{packArchive: a, unpacked: u, warnings: []string{staysPlain}}, nil
		}
		u.discard()
	}
	repacked, err := i.repack(ctx, a)
	if repacked == nil && err == nil {
		err = refusal
	}
	return repacked, err
}

const staysPlain = "the pack looks like an application, but stays a plain pack like its current release, so its " +
	"tasks keep their names; to change that, set application = true under [tool.pytasks]"

// isInstalledPlain reports whether the cluster has a Python pack with the name of an archive that is no application.
func (i *Installer) isInstalledPlain(u *unpacked, name string) bool {
	m, err := taskpacks.ReadManifest(u.dir, name, packdir.NameOf(u.root))
	if err != nil {
		return false
	}
	v, ok := i.Release(m.Name, i.loader.cfg.State.Pack(m.Name).GetCurrent())
	return ok && v.Kind == taskpacks.PackPython && !v.Script && !v.Application
}

// awaitLevel gives a new cluster a moment to reach a level, which it does shortly after it starts to answer.
func (i *Installer) awaitLevel(ctx context.Context, level uint32) (reached bool) {
	const patience, pause = 3 * time.Second, 20 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for i.cfg.Level() < level && ctx.Err() == nil {
		time.Sleep(pause)
	}
	return i.cfg.Level() >= level
}

// repack returns nil and no error if the archive has no application.
func (i *Installer) repack(ctx context.Context, a packArchive) (*upload, error) {
	f, err := i.loader.cfg.Blobs.Open(ctx, a.digest, a.size)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	dir, err := os.MkdirTemp(i.loader.cfg.Dir, ".new-")
	if err != nil {
		return nil, fmt.Errorf("unpack: %w", err)
	}
	defer os.RemoveAll(dir)
	project, err := archive.UnpackProject(f, a.size, dir)
	if err != nil {
		return nil, err
	}
	body := &limitedBuffer{left: i.cfg.MaxSize}
	packed, err := packdir.PackApplication(body, dir, packdir.ApplicationOptions{Tracked: project.FromGit})
	if errors.Is(err, blob.ErrTooLarge) {
		return nil, fmt.Errorf("with copies of the files that its links lead to, the archive is larger than %d bytes "+
			"(--max-pack)", i.cfg.MaxSize)
	}
	if packed == nil {
		return nil, err
	}
	u := &upload{packArchive: a, warnings: append(project.Warnings, packed.Warnings...)}
	return i.store(ctx, u, body, project.Root)
}

// store gives u another archive, and unpacks that. root is the top folder of the original.
func (i *Installer) store(ctx context.Context, u *upload, body *limitedBuffer, root string) (_ *upload, err error) {
	if u.digest, u.size, err = i.loader.cfg.Blobs.Put(&body.data, i.cfg.MaxSize); err != nil {
		return nil, err
	}
	if u.unpacked, err = i.loader.unpack(ctx, u.digest, u.size); err != nil {
		return nil, err
	}
	u.root = root
	return u, nil
}

// limitedBuffer refuses more than left bytes with blob.ErrTooLarge.
type limitedBuffer struct {
	data bytes.Buffer
	left int64
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if b.left -= int64(len(p)); b.left < 0 {
		return 0, blob.ErrTooLarge
	}
	return b.data.Write(p)
}

// maxNamedFiles is how many files a warning names.
const maxNamedFiles = 5

// secretWarnings returns a warning if some files of a pack look secret. It is installed all the same, because the pack
// may read them.
func secretWarnings(files fs.FS) []string {
	var found []string
	_ = fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error { // unreadable parts are skipped
		if err == nil && d.Type().IsRegular() && path.Ext(name) != ".py" &&
			(secretfiles.Secret.MatchPath(name) || secretfiles.HasContent(files, name)) {
			found = append(found, name)
		}
		return nil
	})
	if len(found) == 0 {
		return nil
	}
	names := strings.Join(found[:min(len(found), maxNamedFiles)], ", ")
	if len(found) > maxNamedFiles {
		names += fmt.Sprintf(" and %d more", len(found)-maxNamedFiles)
	}
	return []string{fmt.Sprintf("the pack was uploaded with %s, which all nodes and snapshots store unencrypted. "+
		"To leave out such a file, add its name to a file %s in the pack's folder, or remove it from the archive. "+
		"For passwords and keys, use `pytasks var`", names, archive.IgnoreFile)}
}
