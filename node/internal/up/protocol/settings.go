package protocol

import (
	"cmp"
	"errors"
	"maps"
	"path"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Settings are the user's choices for a cluster. All hosts and each laptop have a copy, so they outlast a wiped folder
// and a lost laptop. The highest revision counts, because a host may have been away during a change.
type Settings struct {
	Revision int
	Hosts    map[string]Entry   // by the name of the node
	Shared   []string           // paths that tasks may read and write; sorted; absolute, or below "~/"
	Options  Options            // of all nodes
	Own      map[string]Options // of single nodes, by name; they override Options
}

// Entry says where a node is.
type Entry struct {
	SSH, Dir, Hostname string
	Ports              Ports
	Gateway            string // see Uplink
	LeftOut            bool   // by `down`; Dir is empty if that has deleted the data
	HasLog             bool   // as a member of this cluster
}

// Options are the values of node options, by options.StoredName. An option without values has its default.
type Options map[string][]string

// OptionsOf returns the options that are set for a node.
func (s *Settings) OptionsOf(node string) Options {
	options := Options{}
	maps.Copy(options, s.Options)
	maps.Copy(options, s.Own[node])
	maps.DeleteFunc(options, func(_ string, values []string) bool { return len(values) == 0 })
	return options
}

// CheckShared returns an error if a path cannot be in Settings.Shared.
func CheckShared(given string) error {
	switch clean := path.Clean(given); {
	case !strings.HasPrefix(clean, "/") && !strings.HasPrefix(clean, "~/"):
		return errors.New("use an absolute path, or one inside the home on the machines, such as '~/data'")
	case strings.Contains(clean, ",") || strings.ContainsFunc(clean, unicode.IsControl) || !utf8.ValidString(clean) ||
		strings.TrimSpace(clean) != clean:
		return errors.New("a node cannot take a path with a comma, a control character or a space at its end; " +
			"repeat the flag for several paths, or share a link to the folder")
	}
	return nil
}

// NodeName turns a host name into the name of a node.
func NodeName(text string) string {
	text = strings.Trim(regexp.MustCompile(`[^\w.-]`).ReplaceAllString(text, "-"), "._-")
	return cmp.Or(text[:min(len(text), 50)], "node")
}
