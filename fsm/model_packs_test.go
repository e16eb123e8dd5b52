package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
)

// takes reports whether the release of a new task is installed and not being removed. For a script, it
// also records the user, and the time of use at most every 10 minutes.
func (m *model) takes(n *NewTask) bool {
	if n.Release == "" {
		return true
	}
	i := slices.IndexFunc(m.packs[n.Type[:1]].GetReleases(), func(r *PackRelease) bool {
		return r.Release == n.Release && !r.Removing
	})
	if i < 0 {
		return false
	}
	if r := m.packs[n.Type[:1]].Releases[i]; r.Script {
		m.changePack(n.Type[:1], func(p *Pack) {
			if m.now >= r.UsedMs+600_000 {
				p.Releases[i].UsedMs = m.now
			}
			byUser := m.current.GetSubmit() != nil || m.current.GetWorkflowStart() != nil
			last := slices.DeleteFunc(slices.Clone(p.Runs), func(r *ScriptRun) bool { return r.User != m.sub })
			if byUser && (len(last) == 0 || last[len(last)-1].Release != r.Release) {
				m.ran(p, r.Release)
			}
			if !slices.Contains(r.Users, m.sub) {
				p.Releases[i].Users = append(p.Releases[i].Users, m.sub)
			}
		})
	}
	return true
}

// ran records that the sender of the command has run a script.
func (m *model) ran(p *Pack, release string) {
	if run := (&ScriptRun{User: m.sub, Release: release}); m.level >= Level3 {
		p.Runs = append(slices.DeleteFunc(p.Runs, func(r *ScriptRun) bool { return proto.Equal(r, run) }), run)
	}
}

// referring returns the unfinished tasks that need a release: pending ones by priority, then
// running ones, then those that wait for their due time.
func (m *model) referring(pack, release string) []*Task {
	ts := m.inOrder(func(t *Task) bool {
		return m.ended[Key(t.Key)] == 0 && t.Type[:1] == pack && t.Release == release
	})
	place := func(t *Task) int {
		switch t.Status {
		case Status_PENDING:
			return -int(t.Priority)
		case Status_STARTED:
			if t.NodeBoot != nil {
				return 1
			}
		}
		return 2
	}
	slices.SortStableFunc(ts, func(a, b *Task) int {
		if c := cmp.Compare(place(a), place(b)); c != 0 || place(a) < 2 {
			return c
		}
		return cmp.Compare(dueOf(a), dueOf(b))
	})
	return ts
}

// changePack applies f to a copy of a pack's record, and makes sure that its current and previous
// releases take tasks.
func (m *model) changePack(name string, f func(*Pack)) {
	p := &Pack{Name: name}
	if old := m.packs[name]; old != nil {
		p = proto.CloneOf(old)
	}
	f(p)
	p.Runs = slices.DeleteFunc(p.Runs, func(run *ScriptRun) bool {
		return !slices.ContainsFunc(p.Releases, func(r *PackRelease) bool { return r.Release == run.Release })
	})
	if len(p.Releases) == 0 {
		delete(m.packs, name)
		return
	}
	var open []string // those that can replace the current one, the best last
	for _, script := range []bool{true, false} {
		for _, r := range p.Releases {
			if !r.Removing && r.Script == script {
				open = append(open, r.Release)
			}
		}
	}
	p.Removing = len(open) == 0
	if p.Removing {
		p.Current = ""
	} else if !slices.Contains(open, p.Current) {
		p.Current = open[len(open)-1]
	}
	if p.Previous == p.Current || !slices.Contains(open, p.Previous) {
		p.Previous = ""
	}
	m.packs[name] = p
}

// isOther reports whether the sender of the command must leave the work of a user alone.
func (m *model) isOther(user string) bool {
	return m.current.Actor.GetOwnOnly() && user != "" && user != m.sub
}

// isOthersPack reports whether a pack has installed releases that the sender must leave alone.
func (m *model) isOthersPack(name string) bool {
	installed := slices.DeleteFunc(slices.Clone(m.packs[name].GetReleases()), (*PackRelease).GetScript)
	isOwn := func(r *PackRelease) bool { return slices.Equal(r.Users, []string{m.sub}) }
	return m.current.Actor.GetOwnOnly() && len(installed) > 0 && !slices.ContainsFunc(installed, isOwn)
}

func (m *model) isOthersRelease(pack, release string) bool {
	return slices.ContainsFunc(m.packs[pack].GetReleases(), func(r *PackRelease) bool {
		return r.Release == release && (r.Script && slices.ContainsFunc(r.Users, m.isOther) || !r.Script && m.isOthersPack(pack))
	})
}

func (m *model) packPut(c *PackPut) *Outcome {
	if !c.Script && m.isOthersPack(c.Name) {
		return &Outcome{Code: Code_FORBIDDEN}
	}
	if c.Name != "p" && c.Name != "q" {
		return &Outcome{Code: Code_INVALID}
	}
	there, script, current := false, c.Script, false
	for _, r := range m.packs[c.Name].GetReleases() {
		if r.Release == m.packs[c.Name].Current && !r.Script {
			current = true // the current release was installed, and is not a script
		}
	}
	for _, r := range m.packs[c.Name].GetReleases() {
		if r.Release != c.Release {
			continue
		}
		script = r.Script
		if there = true; r.Removing {
			return &Outcome{Code: Code_PACK_BUSY}
		}
		if !bytes.Equal(r.Digest, c.Digest) {
			return &Outcome{Code: Code_INVALID}
		}
	}
	if m.packs[c.Name].GetRemoving() {
		return &Outcome{Code: Code_PACK_BUSY}
	}
	m.changePack(c.Name, func(p *Pack) {
		if !there {
			r := &PackRelease{
				Release: c.Release, Version: c.Version, Digest: c.Digest, Size: c.Size, Kind: c.Kind, Info: c.Info,
				InstalledMs: m.clock(), InstalledIndex: m.index, Script: script, Parts: c.Parts,
			}
			if script {
				r.UsedMs = m.now
			}
			if script || m.level >= Level2 {
				r.Users = []string{m.sub}
			}
			p.Releases = append(p.Releases, r)
		}
		if script {
			m.ran(p, c.Release)
		}
		if script && current {
			return
		}
		m.use(p, c.Release)
		scripts := 0
		for _, r := range p.Releases {
			if r.Script {
				scripts++
			}
		}
		for i := 0; !script && i < len(p.Releases) && len(p.Releases)-scripts > 5; {
			r := p.Releases[i].Release
			if p.Releases[i].Script || r == p.Current || r == p.Previous || len(m.referring(p.Name, r)) > 0 {
				i++
			} else {
				p.Releases = slices.Delete(p.Releases, i, i+1)
			}
		}
	})
	return &Outcome{}
}

func (m *model) use(p *Pack, release string) {
	if release != p.Current {
		p.Current, p.Previous = release, p.Current
	}
}

func (m *model) packUse(c *PackUse) *Outcome {
	for _, r := range m.packs[c.Name].GetReleases() {
		if r.Release == c.Release && !r.Removing {
			if current := m.packs[c.Name].Current; current != c.Release && m.isOthersRelease(c.Name, current) {
				return &Outcome{Code: Code_FORBIDDEN}
			}
			m.changePack(c.Name, func(p *Pack) { m.use(p, c.Release) })
			return &Outcome{}
		}
	}
	return &Outcome{Code: Code_NOT_FOUND}
}

func (m *model) packRemove(c *PackRemove) *Outcome {
	var meant []string
	var referring []*Task
	ifNone := Code_NOT_FOUND
	for _, r := range m.packs[c.Name].GetReleases() {
		if (c.Release == "" || c.Release == r.Release) && (!c.Resume || r.Removing) {
			if m.isOthersRelease(c.Name, r.Release) {
				ifNone = Code_FORBIDDEN
				continue
			}
			meant = append(meant, r.Release)
			referring = append(referring, m.referring(c.Name, r.Release)...)
		}
	}
	owners := map[string]bool{}
	for _, t := range referring {
		if t.Owner != "" && m.level >= Level5 && !c.Resume {
			owners[t.Owner] = true
		}
	}
	names := slices.Sorted(maps.Keys(owners))
	switch {
	case len(meant) == 0:
		return &Outcome{Code: ifNone}
	case slices.ContainsFunc(names, m.isOther):
		return &Outcome{Code: Code_FORBIDDEN}
	case len(referring) > 0 && !c.Force:
		return &Outcome{Code: Code_PACK_BUSY, Count: uint64(len(referring)), Owners: names}
	}
	end := min(len(referring), int(c.Limit))
	for _, t := range referring[:end] {
		m.change(t, func(t *Task) {
			t.Status, t.Reason = Status_FAILURE, "pack_removed"
			t.Error = &Failure{Type: "PackRemoved", Message: "the pack was removed: install it again and send the task again"}
		})
	}
	left := len(referring) - end
	m.changePack(c.Name, func(p *Pack) {
		p.Releases = slices.DeleteFunc(p.Releases, func(r *PackRelease) bool {
			r.Removing = r.Removing || slices.Contains(meant, r.Release)
			return left == 0 && slices.Contains(meant, r.Release)
		})
	})
	return &Outcome{Count: uint64(left)}
}
