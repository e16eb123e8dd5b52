package node

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

// TestImportOrder checks which top-level folders, or single packages of them, each folder imports,
// apart from its own packages. Add a line for a new folder.
func TestImportOrder(t *testing.T) {
	mayImport := map[string][]string{
		"main":      {"node", "taskpacks"},
		"node":      {"httpapi", "scheduler", "cluster", "fsm", "taskpacks", "docs"},
		"httpapi":   {"fsm", "taskpacks"},
		"scheduler": {"fsm"},
		"fsm":       {"cluster/disk", "taskpacks/forms", "taskpacks/ids", "taskpacks/rawjson", "taskpacks/typo"},
		"cluster":   {},
		"taskpacks": {},
		"docs":      {},
	}
	for _, p := range modulePackages(t) {
		from := folderOf(p.ImportPath)
		allowed, known := mayImport[from]
		if !known {
			t.Errorf("folder %s is not in the import order", from)
			continue
		}
		for _, imported := range p.Imports {
			to := folderOf(imported)
			in := func(path string) bool { return strings.HasPrefix(imported+"/", "pytasks/"+path+"/") }
			if to != "" && to != from && !slices.ContainsFunc(allowed, in) {
				t.Errorf("%s imports %s, want only %v", p.ImportPath, imported, allowed)
			}
		}
	}
}

// TestClusterParts checks that the parts of cluster.Cluster know each other only through their own interfaces.
func TestClusterParts(t *testing.T) {
	const internal = "pytasks/cluster/internal/"
	shared := []string{"loops", "wire", "settings", "membership"}
	also := map[string][]string{"attach": {"streams", "transport"}, "roles": {"transport"}}
	for _, p := range modulePackages(t) {
		part, isPart := strings.CutPrefix(p.ImportPath, internal)
		allowed := slices.Concat(shared, also[part])
		for _, imported := range p.Imports {
			if other, ok := strings.CutPrefix(imported, internal); isPart && ok && !slices.Contains(allowed, other) {
				t.Errorf("%s imports %s, want only %v", p.ImportPath, imported, allowed)
			}
		}
	}
}

// TestTaskpacksCoreIsSmall checks that package taskpacks imports only the standard library, because
// pack authors use it in their own programs.
func TestTaskpacksCoreIsSmall(t *testing.T) {
	for _, p := range modulePackages(t) {
		for _, imported := range p.Imports {
			first, _, _ := strings.Cut(imported, "/")
			if p.ImportPath == "pytasks/taskpacks" && strings.Contains(first, ".") {
				t.Errorf("%s imports %s, want the standard library only", p.ImportPath, imported)
			}
		}
	}
}

// TestClientHasNoServer checks everything that the Go client and the types of the API link, because
// users import them into their own programs.
func TestClientHasNoServer(t *testing.T) {
	for path, allowed := range map[string][]string{
		"pytasks/httpapi/wire": {"pytasks/taskpacks/forms", "pytasks/taskpacks/ids", "pytasks/taskpacks/rawjson", "github.com/google/uuid"},
		"pytasks/node/client": {
			"pytasks/httpapi/wire", "pytasks/node/internal/local", "pytasks/taskpacks", "pytasks/taskpacks/forms",
			"pytasks/taskpacks/rawjson", "pytasks/taskpacks/textfile", "github.com/golang-jwt/jwt/v5",
			"pytasks/taskpacks/ids", "github.com/google/uuid", "pytasks/node/internal/remembered", "pytasks/taskpacks/transcript",
			"pytasks/node/internal/tunnel",
		},
	} {
		const notStandard = "{{if not .Standard}}{{.ImportPath}}{{end}}"
		out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", notStandard, path).Output()
		if err != nil {
			t.Fatalf("go list %s: %v", path, err)
		}
		for _, linked := range strings.Fields(string(out)) {
			if linked != path && !slices.Contains(allowed, linked) {
				t.Errorf("%s links %s, want only the standard library and %v", path, linked, allowed)
			}
		}
	}
}

// TestCommandsHaveNoNode checks everything that the client's commands link, and the program for Windows, which has
// only those. A package may join this list if a laptop needs it, and if it runs no part of a node.
func TestCommandsHaveNoNode(t *testing.T) {
	allowed := strings.Fields(`
		cluster/secret docs httpapi/wire node/backup/format node/client node/cli/bench node/cli/clientonly
		node/cli/internal/cmdline node/cli/internal/commands node/cli/internal/execrun node/cli/internal/localenv
		node/cli/internal/localfolder node/cli/internal/runview node/cli/internal/term node/cli/internal/userpython
		node/cli/internal/console node/cli/internal/foreground node/cli/internal/livecopy node/cli/internal/programs
		node/cli/internal/spread
		node/internal/interrupt node/internal/invitetext node/internal/local node/internal/localfile
		node/internal/options node/internal/remembered node/internal/tunnel node/internal/up node/internal/up/plan
		node/internal/up/protocol node/internal/yamlfile
		taskpacks taskpacks/application taskpacks/archive taskpacks/cron taskpacks/fetch taskpacks/forms taskpacks/ids
		taskpacks/internal/ignore taskpacks/internal/pep440 taskpacks/internal/pep508 taskpacks/internal/project
		taskpacks/internal/tomlfile taskpacks/python/client taskpacks/python/internal/embedfs taskpacks/python/runner
		taskpacks/rawjson taskpacks/scaffold taskpacks/secretfiles taskpacks/shelljob taskpacks/textfile
		taskpacks/transcript taskpacks/typo`)
	ofNode := regexp.MustCompile(`hashicorp|bbolt|wazero|prometheus|protobuf`)
	for system, path := range map[string]string{"linux": "pytasks/node/cli/clientonly", "windows": "pytasks"} {
		cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", path)
		cmd.Env = append(cmd.Environ(), "GOOS="+system)
		out, err := cmd.Output()
		if err != nil || !strings.Contains(string(out), "node/cli/internal/commands") {
			t.Fatalf("go list %s for %s: %v\n%s", path, system, err, out)
		}
		for _, linked := range strings.Fields(string(out)) {
			own, isOwn := strings.CutPrefix(linked, "pytasks/")
			if isOwn && !slices.Contains(allowed, own) || ofNode.MatchString(linked) {
				t.Errorf("on %s, %s links %s, want nothing of the node", system, path, linked)
			}
		}
	}
}

// TestAdmissionHasNoHTTP checks that the checks of new tasks work without a request, as schedules need.
func TestAdmissionHasNoHTTP(t *testing.T) {
	all := modulePackages(t)
	for _, path := range []string{"admit", "access", "problem"} {
		i := slices.IndexFunc(all, func(p goPackage) bool { return p.ImportPath == "pytasks/httpapi/internal/"+path })
		if i < 0 {
			t.Fatalf("there is no package %s", path)
		}
		if imports := all[i].Imports; slices.Contains(imports, "net/http") || slices.Contains(imports, "pytasks/httpapi/internal/rest") {
			t.Errorf("%s imports %v, want neither net/http nor rest", path, imports)
		}
	}
}

// TestTestToolsNotLinked checks that the program contains nothing from node/test and apitest.
func TestTestToolsNotLinked(t *testing.T) {
	for _, p := range modulePackages(t) {
		if inTest(p.ImportPath) {
			continue
		}
		for _, imported := range p.Imports {
			if inTest(imported) {
				t.Errorf("%s imports %s, want that only in tests", p.ImportPath, imported)
			}
		}
	}
}

// TestHistoryIsIndependent checks that the package which judges nodes does not use their code.
func TestHistoryIsIndependent(t *testing.T) {
	const history = "pytasks/node/test/history"
	for _, p := range modulePackages(t) {
		for _, imported := range p.Imports {
			if p.ImportPath == history && folderOf(imported) != "" && imported != "pytasks/taskpacks" {
				t.Errorf("%s imports %s, want pytasks/taskpacks only", history, imported)
			}
		}
	}
}

// inTest reports whether a package belongs to the whole-cluster tests, or is a tool of tests.
func inTest(path string) bool {
	return strings.HasPrefix(path+"/", "pytasks/node/test/") || path == "pytasks/httpapi/internal/test/apitest"
}

type goPackage struct {
	ImportPath string
	Imports    []string
}

var listModule = sync.OnceValues(func() ([]byte, error) {
	return exec.Command("go", "list", "-e", "-json=ImportPath,Imports", "../...").Output()
})

// modulePackages lists the packages of this module.
func modulePackages(t *testing.T) []goPackage {
	t.Helper()
	out, err := listModule()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var packages []goPackage
	for d := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p goPackage
		err := d.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("read go list: %v", err)
		}
		packages = append(packages, p)
	}
	if len(packages) < 3 {
		t.Fatalf("go list found %d packages, want all of the module", len(packages))
	}
	return packages
}

// folderOf is the folder at the top of the module that holds a package, "main" for the
// program itself, "" for packages of others.
func folderOf(path string) string {
	if path == "pytasks" {
		return "main"
	}
	rest, ok := strings.CutPrefix(path, "pytasks/")
	if !ok {
		return ""
	}
	folder, _, _ := strings.Cut(rest, "/")
	return folder
}
