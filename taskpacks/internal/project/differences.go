package project

import (
	"encoding/hex"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// This file finds the files that tasks see differently on a node: those that are left out, and those that are copies.

const (
	maxInspected = 1000 // entries of an ignored folder
	maxLine      = 2000 // bytes; longer lines of code are data
)

var (
	// clutter matches the names of what people ignore on purpose: the state of tools, build output, logs and secrets.
	clutter = regexp.MustCompile(`(?i)^(\..*|_?build|s?dist|target|eggs|htmlcov|cover(age)?(\.\w+)?|junit.*\.xml|site|` +
		`staticfiles|static_?root|collected_?static|node_modules|__py(cache|packages)__|v?env|logs?|te?mp|cache|` +
		`celerybeat.*|db\.sqlite3|dump\.rdb|nohup\.out|thumbs\.db|desktop\.ini|id_[a-z0-9]+|.*(secret|credential).*|` +
		`.*\.(egg|egg-info|dist-info|log(\.\d+)?|pid|sock|lock|py[cod]|pot|o|c|cpp|map|prof|bak|orig|rej|sw[op]|tmp|iml|` +
		`env|pem|key|crt|p12|pfx)|.*(~|-journal|-wal|-shm))$`)
	// resources matches the names of folders that frameworks and settings find, so the code need not name them.
	resources = regexp.MustCompile(`(?i)^(locales?|translations|i18n|data(sets?)?|models?|weights|templates|resources|wheels)$`)

	quoted = regexp.MustCompile(`"[^"\n]*"|'[^'\n]*'`)
	// writes matches a line that writes a file, or that sets where files are written.
	writes = regexp.MustCompile(`open\(.*["'][wax][bt+]*["']|\.(write_(text|bytes)|to_(csv|parquet|json|excel|pickle)|` +
		`save(fig|txt|z)?|dump|mkdir|makedirs)\(|\b\w*(MEDIA|UPLOAD|OUTPUT|EXPORT)S?_(ROOT|DIR|FOLDER|PATH)\b["'\]]*\s*=`)
	// database matches the start of the files of SQLite, DuckDB, GNU dbm, Berkeley DB and LMDB, in hexadecimal.
	database = regexp.MustCompile(`^(53514c69746520666f726d6174203300|.{16}4455434b|c[def]9a5713|.{24}(61150600|62310500)|` +
		`.{32}dec0efbe)`)
)

// mentions are the names of files and folders in the strings of a project's code.
type mentions struct{ all, written map[string]bool }

// reportDifferences warns about ignored files that the code may need, and about data of which tasks get a copy.
func (p *project) reportDifferences() {
	m := p.findMentions()
	for _, f := range p.ignored {
		if f.Mode.IsDir() && p.isWritten(f.Path, m) {
			p.report(ownFolders, f.Path)
		} else if p.mayNeed(f.Path, f.Source, m) {
			p.report(ignoredFile, f.Path)
		}
	}
	for _, f := range p.files {
		if _, isListed := p.own.Match(f.Path, f.Mode.IsDir()); isListed || f.Source == "" || p.isForDevelopers(f.Path) {
			continue
		}
		if f.Mode.IsDir() && p.isWritten(f.Path, m) {
			p.report(ownFolders, f.Path)
		} else if !f.Mode.IsDir() && isDatabase(f.Source) {
			p.report(frozenData, f.Path)
		}
	}
}

// findMentions keeps only names that the project has, which limits its memory.
func (p *project) findMentions() mentions {
	m, known := mentions{map[string]bool{}, map[string]bool{}}, map[string]bool{}
	for _, f := range slices.Concat(p.files, p.ignored) {
		known[path.Base(f.Path)], known["*"+path.Ext(f.Path)] = true, true
	}
	for _, f := range p.files {
		if _, ok := p.moduleOf(f.Path); !ok {
			continue
		}
		for line := range strings.Lines(p.source(f.Path)) {
			if len(line) > maxLine || !strings.ContainsAny(line, `"'`) || strings.HasPrefix(strings.TrimSpace(line), "#") {
				continue
			}
			for _, name := range strings.Split(strings.Join(quoted.FindAllString(line, -1), "/"), "/") {
				if name = strings.Trim(name, `"'`); known[name] && name != "*" {
					m.all[name], m.written[name] = true, m.written[name] || writes.MatchString(line)
				}
			}
		}
	}
	return m
}

// isForDevelopers reports whether a path belongs to the tests, the manual or the like.
func (p *project) isForDevelopers(name string) bool {
	names := strings.Split(name, "/")
	return slices.Contains(names, "tests") || isOtherCode(names[0]) && !p.has(names[0]+"/__init__.py")
}

// isWritten reports whether a folder seems to get files while the project runs.
func (p *project) isWritten(folder string, m mentions) bool {
	name := path.Base(folder)
	if clutter.MatchString(name) || p.isForDevelopers(folder) || exists(filepath.Join(p.root, folder, "__init__.py")) {
		return false
	}
	isTop := slices.Contains(p.app.Path, path.Dir(folder))
	isUploads := (name == "media" || name == "uploads") && (m.all[name] || isTop && p.app.Django != "")
	return isUploads || m.written[name] && (isTop || p.has(path.Dir(folder)+"/__init__.py")) ||
		m.all[name] && (p.has(folder+"/.gitkeep") || p.has(folder+"/.keep")) && !resources.MatchString(name)
}

// mayNeed reports whether the code may need a file or folder that git ignores. real is its path on the disk.
func (p *project) mayNeed(name, real string, m mentions) bool {
	if path.Ext(name) == ".py" || exists(filepath.Join(real, "__init__.py")) {
		return true
	}
	if p.isForDevelopers(name) {
		return false
	}
	isUsed := false // the name is in a package, or in a folder that the code reads
	for above := name; above != "."; above = path.Dir(above) {
		base := path.Base(above)
		if clutter.MatchString(base) && !p.has(above+"/__init__.py") {
			return false
		}
		isUsed = isUsed || p.has(above+"/__init__.py") || resources.MatchString(base) || m.all[base] || p.hasCode[above]
	}
	found, seen := false, 0
	_ = filepath.WalkDir(real, func(file string, e fs.DirEntry, err error) error { // what cannot be read is not needed
		switch seen++; {
		case err != nil:
		case seen > maxInspected:
			found = isUsed
			return fs.SkipAll
		case clutter.MatchString(e.Name()) && e.IsDir():
			return fs.SkipDir
		case !clutter.MatchString(e.Name()) && !e.IsDir():
			ext := filepath.Ext(file)
			if found = isUsed || ext == ".py" || ext == ".mo" || ext == ".so" || m.all["*"+ext]; found {
				return fs.SkipAll
			}
		}
		return nil
	})
	return found
}

// isDatabase reports whether a file is a database, or an empty file that SQLite would make one.
func isDatabase(file string) bool {
	f, err := os.Open(file)
	if err != nil {
		return false // packing reports it
	}
	defer f.Close()
	start := make([]byte, 20)
	n, _ := io.ReadFull(f, start)
	return database.MatchString(hex.EncodeToString(start[:n])) ||
		n == 0 && slices.Contains([]string{".db", ".sqlite", ".sqlite3"}, path.Ext(file))
}
