package packs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/python"
)

// This file stores the parts of a taskpacks.Environment. A client uploads them like files. Once a release lists a part,
// the release keeps it, and every user who has the same content may list it too. The API shows no digests of parts.
// The files of taskpacks.Models are parts, too, but see taskpacks.PrivateParts.

// EnvironmentConfig configures how an Installer stores environments. Sizes are in bytes.
type EnvironmentConfig struct {
	MaxSize int64 // of one environment
	Quota   int64 // of the different parts in all releases of one user

	// Upload stores a part for the user in ctx, who may then use it for an hour.
	Upload func(ctx context.Context, r io.Reader) (*fsm.Blob, error)
	// Uploaded returns the size of such an upload, or fsm.ErrNotFound.
	Uploaded func(ctx context.Context, digest [32]byte, user string) (int64, error)
	// Renew gives such an upload another hour. It may be nil.
	Renew func(ctx context.Context, b *fsm.Blob) error
	// EndUpload lets such an upload go before its hour is over.
	EndUpload func(ctx context.Context, b *fsm.Blob) error
	// CheckSpace returns fsm.ErrDiskFull if this node has no room for more bytes.
	CheckSpace func(size int64) error
}

var errEnvironmentsNeedUpgrade = fsm.ErrUpgradeNeeded.WithMessage(`environment="local" needs the new release on all ` +
	"nodes. Finish the upgrade of the cluster; `pytasks cluster status` shows what is missing.")

const excludeSome = "list those that tasks do not need as exclude-packages under [tool.pytasks] in pyproject.toml"

// Level returns the cluster level, by which clients choose the format of their parts.
func (i *Installer) Level() uint32 { return i.cfg.Level() }

// Platforms returns those of the nodes, each once. Nodes that are down count, because they get tasks when they are back.
func (i *Installer) Platforms() []wire.Platform {
	if i.Level() < fsm.Level5 {
		return nil
	}
	all := map[string]wire.Platform{}
	for _, n := range i.loader.cfg.State.Nodes() {
		if p := n.Platform; p != nil {
			one := wire.Platform{Name: p.Name, Libc: p.Libc, Pythons: p.Pythons, CUDA: p.Cuda, GPUs: n.Resources.GetGpus() > 0}
			all[fmt.Sprint(one)] = one
		}
	}
	var sorted []wire.Platform
	for _, key := range slices.Sorted(maps.Keys(all)) {
		sorted = append(sorted, all[key])
	}
	return sorted
}

// UploadPart implements httpapi.Environments.
func (i *Installer) UploadPart(ctx context.Context, r io.Reader) (*fsm.Blob, error) {
	return i.cfg.Environments.Upload(ctx, r)
}

// MissingParts implements httpapi.Environments. If the disk is too full for them, it removes the user's unused scripts.
func (i *Installer) MissingParts(ctx context.Context, e *wire.EnvironmentParts) ([]string, error) {
	const patience, pause = 10 * time.Second, 250 * time.Millisecond // until this node has deleted what they had
	user, until := fsm.ActorFrom(ctx).GetUser(), time.Time{}
	for {
		stored, missing, err := i.findParts(ctx, user, e)
		digests, size := []string{}, int64(0)
		for _, p := range missing {
			digests, size = append(digests, p.SHA256), size+p.Size
			if !p.File { // it is also unpacked
				size += p.Size
			}
		}
		if err != nil || size == 0 {
			return digests, err
		}
		if until.IsZero() {
			i.renew(ctx, stored)
		}
		if err = i.cfg.Environments.CheckSpace(size); !errors.Is(err, fsm.ErrDiskFull) {
			return digests, err
		}
		if until.IsZero() && i.trim(ctx, user, 0, "") > 0 {
			until = time.Now().Add(patience)
		}
		if time.Now().After(until) {
			return nil, &httpapi.PackError{Message: fmt.Sprintf("node %s needs %s for your packages, but its disk is too "+
				`full; free some space there, or %s`, i.cfg.Node, config.RoundSize(size), excludeSome)}
		}
		time.Sleep(pause)
	}
}

// renew keeps the uploads among some parts. On a slow line, the other parts take hours, and the client asks again and
// again in that time.
func (i *Installer) renew(ctx context.Context, parts []*fsm.Blob) {
	var group errgroup.Group
	group.SetLimit(64)
	listed := partsOf(i.releases())
	for _, b := range parts {
		if listed[blob.Digest(b.Digest)] == 0 && i.cfg.Environments.Renew != nil {
			group.Go(func() error { return i.cfg.Environments.Renew(ctx, b) })
		}
	}
	_ = group.Wait() // the installation reports a part that has gone
}

// findParts returns the parts of an environment that a user may refer to, and those that they must upload. Compiled
// code for a platform that no node has is in neither list, unless the cluster has it.
func (i *Installer) findParts(
	ctx context.Context, user string, e *wire.EnvironmentParts,
) (stored []*fsm.Blob, missing []wire.EnvironmentPart, err error) {
	if !i.awaitLevel(ctx, fsm.Level4) {
		return nil, nil, errEnvironmentsNeedUpgrade
	}
	if err := i.cfg.CatchUp(ctx); err != nil {
		return nil, nil, err
	}
	listed, wanted := i.partsOpenTo(user), map[blob.Digest]int64{}
	largest, sizes := "", map[string]int64{} // by package
	canRun := e.Platform == python.Platform ||
		slices.ContainsFunc(i.Platforms(), func(p wire.Platform) bool { return p.Name == e.Platform })
	for _, p := range e.Parts {
		d, err := blob.ParseDigest(p.SHA256)
		if err != nil || p.Size <= 0 || p.Size > 1<<40 {
			return nil, nil, &httpapi.PackError{Message: fmt.Sprintf("the package %.80q has no valid SHA-256 and size", p.Name)}
		}
		size, isListed := listed[d]
		if wanted[d] != 0 || !isListed && p.Native && !canRun {
			continue
		}
		if sizes[p.Name] += p.Size; sizes[p.Name] > sizes[largest] {
			largest = p.Name
		}
		if wanted[d] = p.Size; !isListed {
			if size, err = i.cfg.Environments.Uploaded(ctx, d, user); err != nil && !errors.Is(err, fsm.ErrNotFound) {
				return nil, nil, err
			}
		}
		if size == p.Size {
			stored = append(stored, &fsm.Blob{Digest: d[:], Size: size})
		} else {
			missing = append(missing, p)
		}
	}
	if size, limit := sizeOf(wanted), i.cfg.Environments.MaxSize; size > limit {
		return nil, nil, &httpapi.PackError{Message: fmt.Sprintf("your packages have %s, but the limit is %s "+
			`(--max-environment). The largest is %.80s with %s. Raise the limit, or %s`,
			config.RoundSize(size), config.RoundSize(limit), largest, config.RoundSize(sizes[largest]), excludeSome)}
	}
	return stored, missing, i.checkQuota(user, wanted)
}

// packRelease is a release with the name of its pack.
type packRelease struct {
	pack string
	*fsm.PackRelease
}

// releases returns the releases with parts.
func (i *Installer) releases() (found []packRelease) {
	for _, p := range i.loader.cfg.State.Packs() {
		for _, r := range p.Releases {
			if len(r.Parts) > 0 {
				found = append(found, packRelease{p.Name, r})
			}
		}
	}
	return found
}

func partsOf(releases []packRelease) map[blob.Digest]int64 {
	parts := map[blob.Digest]int64{}
	for _, r := range releases {
		for _, b := range r.Parts {
			parts[blob.Digest(b.Digest)] = b.Size
		}
	}
	return parts
}

// partsOpenTo returns the parts that a user may list without uploading them.
func (i *Installer) partsOpenTo(user string) map[blob.Digest]int64 {
	parts, account := map[blob.Digest]int64{}, i.Owners(user)[0]
	for _, r := range i.releases() {
		open := r.Parts
		if bytes.Contains(r.Info, []byte(`"private_parts"`)) { // parsing all would take too long
			if private := infoOf(r.PackRelease, r.pack, i.loader.log).Private; private != nil && private.Account != account {
				open = open[:max(0, len(open)-private.Count)]
			}
		}
		for _, b := range open {
			parts[blob.Digest(b.Digest)] = b.Size
		}
	}
	return parts
}

func sizeOf(parts map[blob.Digest]int64) (sum int64) {
	for _, size := range parts {
		sum += size
	}
	return sum
}

// releasesOf returns the releases with parts that a user has sent, and that no other user has run: those are not theirs
// to remove. spare has the scripts that no task needs, those first that were used least recently.
func (i *Installer) releasesOf(user string) (needed, spare []packRelease) {
	for _, r := range i.releases() {
		switch {
		case len(r.Users) == 0 || r.Users[0] != user:
		case slices.ContainsFunc(r.Users[1:], func(other string) bool { return other != "" }):
		case r.Script && i.loader.cfg.State.PackTasks(r.pack+"@"+r.Release) == 0:
			spare = append(spare, r)
		default:
			needed = append(needed, r)
		}
	}
	slices.SortFunc(spare, func(a, b packRelease) int {
		return cmp.Or(cmp.Compare(a.UsedMs, b.UsedMs), cmp.Compare(a.InstalledIndex, b.InstalledIndex))
	})
	return needed, spare
}

// checkQuota returns an error if some parts do not fit into a user's quota, even after trim.
func (i *Installer) checkQuota(user string, wanted map[blob.Digest]int64) error {
	needed, _ := i.releasesOf(user)
	parts := partsOf(needed)
	maps.Copy(parts, wanted)
	if size, quota := sizeOf(parts), i.cfg.Environments.Quota; size > quota {
		return &httpapi.PackError{Message: fmt.Sprintf("with these packages, yours would have %s, but the quota is %s "+
			"(--environment-quota). Wait for your unfinished tasks, or remove releases with `pytasks pack rm`",
			config.RoundSize(size), config.RoundSize(quota))}
	}
	return nil
}

// trim removes spare scripts of a user, other than the release keep, until their parts have at most limit bytes.
// Their programs send them again. It returns how many it has removed.
func (i *Installer) trim(ctx context.Context, user string, limit int64, keep string) (removed int) {
	needed, spare := i.releasesOf(user)
	for ; len(spare) > 0 && sizeOf(partsOf(slices.Concat(needed, spare))) > limit; spare = spare[1:] {
		if r := spare[0]; r.Release != keep && i.Remove(ctx, r.pack, r.Release, false) == nil {
			removed++
			for _, b := range r.Parts {
				if _, err := i.cfg.Environments.Uploaded(ctx, [32]byte(b.Digest), user); err == nil {
					_ = i.cfg.Environments.EndUpload(ctx, b) // it ends within the hour anyway
				}
			}
		} else {
			needed = append(needed, r) // a task has just come
		}
	}
	return removed
}

// partsFor returns the parts for the new release in a folder, nil if it has neither an environment nor models.
func (i *Installer) partsFor(ctx context.Context, dir string) ([]*fsm.Blob, *taskpacks.PrivateParts, error) {
	e, err := taskpacks.ReadEnvironment(dir)
	models, wrong := taskpacks.ReadModels(dir)
	if err = cmp.Or(err, wrong); err != nil {
		return nil, nil, packError(err)
	} else if e == nil && models == nil {
		return nil, nil, nil
	}
	e = cmp.Or(e, &taskpacks.Environment{})
	if !i.awaitLevel(ctx, e.Level) || models != nil && !i.awaitLevel(ctx, fsm.Level5) {
		return nil, nil, errEnvironmentsNeedUpgrade
	}
	user, asked := fsm.ActorFrom(ctx).GetUser(), &wire.EnvironmentParts{Platform: e.Python.Platform}
	for _, p := range e.Parts {
		for _, f := range storedFiles(&p) {
			asked.Parts = append(asked.Parts,
				wire.EnvironmentPart{Name: p.Name, SHA256: f.SHA256, Size: f.Size, Native: p.Fits != taskpacks.FitsAll})
		}
	}
	for _, b := range e.Builds {
		for _, p := range b.Parts {
			for _, f := range storedFiles(&p) {
				asked.Parts = append(asked.Parts, wire.EnvironmentPart{Name: p.Name, SHA256: f.SHA256, Size: f.Size})
			}
		}
	}
	stored, err := i.storedParts(ctx, user, asked, "package", taskpacks.EnvironmentFile)
	if err != nil || models == nil {
		return stored, nil, err
	}
	owners := i.Owners(user)
	if !slices.Equal(models.Owners, owners) {
		return nil, nil, &httpapi.PackError{Message: taskpacks.ModelsFile + " is that of another user, or from before a " +
			"change of your password; start the program again"}
	}
	for _, m := range models.Models {
		for _, f := range m.Files {
			if f.Size > 0 {
				asked.Parts = append(asked.Parts, wire.EnvironmentPart{Name: m.Name, SHA256: f.SHA256, Size: f.Size})
			}
		}
	}
	all, err := i.storedParts(ctx, user, asked, "model", taskpacks.ModelsFile)
	isPublic := func(b *fsm.Blob) bool {
		return slices.ContainsFunc(stored, func(other *fsm.Blob) bool { return bytes.Equal(b.Digest, other.Digest) })
	}
	private := slices.DeleteFunc(all, isPublic)
	return append(stored, private...), &taskpacks.PrivateParts{Account: owners[0], Count: len(private)}, err
}

// storedParts is findParts for a file of a new release, which must not list a missing part.
func (i *Installer) storedParts(
	ctx context.Context, user string, asked *wire.EnvironmentParts, kind, file string,
) ([]*fsm.Blob, error) {
	stored, missing, err := i.findParts(ctx, user, asked)
	if err == nil && len(missing) > 0 {
		err = &httpapi.PackError{Message: fmt.Sprintf("the cluster lacks the %s %s in %s; send the pack again from the "+
			"machine that has it", kind, missing[0].Name, file)}
	}
	return stored, err
}

// pin keeps parts on this node while the log does not list their release yet.
func (i *Installer) pin(parts []*fsm.Blob) (unpin func()) {
	blobs := map[[32]byte]int64{}
	for _, b := range parts {
		blobs[[32]byte(b.Digest)] = b.Size
	}
	return i.loader.cfg.Blobs.Pin(blobs)
}

// keepParts makes sure that a majority of the voters has the parts of a new release. Those in other releases are
// there. The others may have been deleted since, because an installation can take longer than an upload is kept.
func (i *Installer) keepParts(ctx context.Context, parts []*fsm.Blob) error {
	listed, blobs := partsOf(i.releases()), i.loader.cfg.Blobs
	for _, b := range parts {
		d := blob.Digest(b.Digest)
		if _, err := i.cfg.Environments.Uploaded(ctx, d, fsm.ActorFrom(ctx).GetUser()); listed[d] != 0 || err == nil {
			continue
		}
		file, err := blobs.Open(ctx, d, b.Size)
		if err != nil {
			return err
		}
		if err := errors.Join(file.Close(), blobs.Replicate(ctx, d, b.Size)); err != nil {
			return err
		}
	}
	return nil
}

// releaseParts implements python.Parts for one release.
type releaseParts struct {
	stored []*fsm.Blob
	open   func(d blob.Digest, size int64) (io.ReadCloser, error)
	fetch  func(ctx context.Context, d blob.Digest, size int64) (*os.File, error)
}

func (r releaseParts) Has(p *taskpacks.Part) bool {
	for _, f := range storedFiles(p) {
		isIt := func(b *fsm.Blob) bool { return b.Size == f.Size && hex.EncodeToString(b.Digest) == f.SHA256 }
		if !slices.ContainsFunc(r.stored, isIt) {
			return false
		}
	}
	return true
}

// storedFiles returns the tar file of a part, and its large files.
func storedFiles(p *taskpacks.Part) []taskpacks.PartFile {
	return append([]taskpacks.PartFile{{SHA256: p.SHA256, Size: p.Size}}, p.Files...)
}

func (r releaseParts) Open(p *taskpacks.Part) (io.ReadCloser, error) {
	d, err := r.digestOf(p)
	if err != nil {
		return nil, err
	}
	return r.open(d, p.Size)
}

// OpenModel is Open for the file of a model, at any later time.
func (r releaseParts) OpenModel(ctx context.Context, f *taskpacks.ModelFile) (io.ReadCloser, error) {
	d, err := r.digestOf(&taskpacks.Part{SHA256: f.SHA256, Size: f.Size})
	if err != nil {
		return nil, err
	}
	return r.fetch(ctx, d, f.Size)
}

// digestOf refuses a file that the release lacks. A node of an earlier version may have installed it without a look
// at its list of models.
func (r releaseParts) digestOf(p *taskpacks.Part) (blob.Digest, error) {
	if !r.Has(p) {
		return blob.Digest{}, errors.New("the cluster does not have its files")
	}
	return blob.ParseDigest(p.SHA256)
}

// environmentView returns nil if a release has no environment.
func environmentView(info *taskpacks.PackInfo) *wire.Environment {
	if e := info.Environment; e != nil {
		return &wire.Environment{ID: e.ID, Python: e.Python, Platform: e.Platform, Size: e.Size}
	}
	return nil
}

// environmentWarning says how the packages of an open release differ from those that it has brought, or returns "".
func environmentWarning(opened *packdir.Opened) string {
	var texts []string
	for _, text := range opened.Warnings {
		if text, ok := strings.CutPrefix(text, python.RequirementsWarning); ok && opened.Environment != nil {
			texts = append(texts, text)
		}
	}
	text := strings.Join(texts, "; ")
	return text[:min(len(text), maxStatusError)]
}
