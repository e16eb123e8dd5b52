package execrun

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/taskpacks/command"
)

// maxLinks is how many symbolic links Linux follows in one path.
const maxLinks = 40

// addLinks lets the symbolic links in a relative path go along, and returns the path that they lead to. ok is false
// if there is nothing more to send. A link that would lead elsewhere on a node stays in the path, so that its target
// takes its place.
func (f *finder) addLinks(j *job, text string, c certainty) (resolved string, ok bool) {
	done, rest, isReplaced := "", text, false // done is empty or ends in a slash
	for links := 0; rest != ""; {
		part, after, hasSlash := strings.Cut(rest, "/")
		name, tail := done+part, rest[len(part):]
		target, err := os.Readlink(f.Dir + "/" + name)
		switch {
		case err != nil:
		case path.IsAbs(target) && slices.ContainsFunc(f.Shared, func(dir string) bool { return isInside(target, dir) }):
			f.addLink(j, name, target)
			return "", false
		case path.IsAbs(target), !filepath.IsLocal(path.Join(f.Dir[1:], done, target)),
			isReplaced && !filepath.IsLocal(target):
			if isReplaced = true; !hasSlash {
				f.warnReplaced(name, target, c)
			}
		default:
			f.addLink(j, name, target)
			if links++; links > maxLinks {
				return "", false
			}
			rest = target + tail
			continue
		}
		if done, rest = name, after; hasSlash {
			done += "/"
		}
	}
	return done, true
}

func (f *finder) addLink(j *job, text, target string) {
	f.addFolders(j, text)
	key := inputKey{path: f.clean(text), isLink: true}
	if f.inputs[key] == nil {
		link := command.Entry{Path: command.Text(key.path), Kind: command.KindLink, Target: command.Text(target)}
		f.inputs[key] = &input{entries: []command.Entry{link}}
	}
	if !slices.Contains(j.inputs, f.inputs[key]) {
		j.add(f.inputs[key])
	}
}

// warnReplaced warns about the first link that is none on the node. A run may have thousands of them.
func (f *finder) warnReplaced(name, target string, c certainty) {
	if f.hasReplacedLink {
		return
	}
	if info, err := os.Stat(f.Dir + "/" + name); c == partOfWord && (err != nil || !info.Mode().IsRegular()) {
		return // nothing goes along
	}
	f.hasReplacedLink = true
	f.warn(fmt.Sprintf("%s is a link to %s, which would be another place on a node, so commands get copies in place "+
		"of such links; to keep them, use relative links, or add --shared if the nodes have the targets, too",
		cmdline.Quote(name), cmdline.Quote(target)))
}

// isInside reports whether an absolute path is a folder, or something in it.
func isInside(name, dir string) bool {
	return strings.HasPrefix(path.Clean(name)+"/", strings.TrimSuffix(path.Clean(dir), "/")+"/")
}
