package fsm

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// fileable reports whether a command may refer to these files.
func fileable(files []*File) bool {
	return !slices.ContainsFunc(files, func(f *File) bool {
		return len(f.Blob.GetDigest()) != 32 || f.Blob.Size < 0 || len(f.Name) > 255 || len(f.Type) > 127
	})
}

func (m *model) filePut(c *FilePut) *Outcome {
	if !fileable([]*File{{Blob: c.Blob}}) {
		return &Outcome{Code: Code_INVALID}
	}
	key := [2]string{string(c.Blob.Digest), m.sub}
	if c.End {
		delete(m.uploads, key)
		return &Outcome{}
	}
	m.uploads[key] = [3]int64{c.Blob.Size, max(m.uploads[key][1], m.now+c.KeepMs)}
	return &Outcome{}
}

// purgeUploads deletes uploads that have expired, in the order of their digests and owners. From Level3 on,
// those that expired first go first.
func (m *model) purgeUploads(c *Purge) {
	deleted := 0
	keys := slices.SortedFunc(maps.Keys(m.uploads), func(a, b [2]string) int { return strings.Compare(a[0]+a[1], b[0]+b[1]) })
	if m.byHolder {
		slices.SortStableFunc(keys, func(a, b [2]string) int { return cmp.Compare(m.uploads[a][1], m.uploads[b][1]) })
	}
	for _, key := range keys {
		used := int64(0)
		for _, u := range m.uploads {
			used += max(u[0], 16<<10) * u[2]
		}
		isExcess := m.uploads[key][2] == 1 && c.MaxUsedUploadBytes > 0 && uint64(used) > c.MaxUsedUploadBytes
		if (m.uploads[key][1] <= m.now || isExcess) && deleted < int(c.Limit) {
			delete(m.uploads, key)
			deleted++
		}
	}
}

// fileBytes returns the size of the files of finished tasks. The same content counts once.
func (m *model) fileBytes() (total uint64) {
	sizes := map[string]int64{}
	for k := range m.ended {
		for _, f := range slices.Concat(m.tasks[k].Files, m.tasks[k].ResultFiles) {
			sizes[string(f.Blob.Digest)] = f.Blob.Size
		}
	}
	for _, size := range sizes {
		total += uint64(size)
	}
	return total
}

func (m *model) useUploads(t *Task) {
	for _, f := range t.Files {
		key := [2]string{string(f.Blob.Digest), t.Owner}
		if u, ok := m.uploads[key]; ok && m.level >= Level4 {
			m.uploads[key] = [3]int64{u[0], u[1], 1}
		}
	}
}

func (m *model) filesDelete(c *FilesDelete) *Outcome {
	out := &Outcome{}
	for _, rest := range c.Tasks {
		t := proto.CloneOf(m.byID(rest.Id))
		if t.GetStatus() != Status_SUCCESS || t.Step != nil || t.Cache != nil ||
			len(t.Files)+len(t.ResultFiles) == 0 && rest.Args == nil && rest.Result == nil {
			continue
		}
		if rest.Args != nil {
			t.Args, t.ArgsBlob = rest.Args, nil
		}
		if rest.Result != nil {
			t.Result, t.ResultBlob = rest.Result, nil
		}
		t.Files, t.ResultFiles, t.FilesDeleted = nil, nil, true
		if finishedSize(t) != finishedSize(m.tasks[Key(t.Key)]) {
			m.deleted = append(m.deleted, m.filed[Key(t.Key)])
			m.file(t, m.now, m.index)
		}
		m.tasks[Key(t.Key)] = t
		out.Count++
	}
	return out
}
