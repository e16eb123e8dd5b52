package site_test

import (
	"context"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/archive"
)

// receivedPacks keeps the archives that the page sends, and refuses to install them.
type receivedPacks struct {
	apitest.FakePacks
	archives chan string
}

func (r *receivedPacks) Install(_ context.Context, from packs.PackSource) (wire.Pack, error) {
	body, err := io.ReadAll(from.Archive)
	if err != nil {
		return wire.Pack{}, err
	}
	r.archives <- string(body)
	return wire.Pack{}, &packs.PackError{Message: "The pack cannot be imported.", Traceback: "main.py, line 1\n    SyntaxError"}
}

// TestDropPack: if the user drops a folder or a script on the dashboard, the dashboard packs it like
// `pytasks pack install`, and shows what is wrong with it.
func TestDropPack(t *testing.T) {
	packs := &receivedPacks{archives: make(chan string, 1)}
	s := apitest.New(func(o *httpapi.Options) {
		o.Packs, o.Env, o.MaxPack, o.LoopbackOnly = packs, &apitest.FakeEnv{}, 1<<20, true
	})
	token := strings.TrimPrefix(s.Accounts.Add(t, "ann", []string{auth.PacksWrite, auth.TasksRead}, nil), "Bearer ")

	longPath := "hello/" + strings.Repeat("größe/", 15) + strings.Repeat("x", 90) + ".txt"
	script := "# /// script\n# dependencies = [\n#   \"numpy[extra]>=2\", 'six',\n# ]\n# ///\nimport six\n"
	dir := t.TempDir()
	for name, text := range map[string]string{
		"hello/main.py": "x = 1\n", "hello/empty": "", longPath: "deep", "hello/__pycache__/a.pyc": "no", "hello/.git/config": "no", "sim.py": script,
	} {
		file := filepath.Join(dir, filepath.FromSlash(name))
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	p, server := openWithToken(t, s, token)
	p.Goto(server.URL + "/?signed-in#packs")
	p.Until(`document.querySelector("h1")?.innerText === "Packs"`)
	// When the element below the dragged files changes, the browser asks again whether the page accepts
	// them.
	if p.Eval(`(() => {
		const dataTransfer = new DataTransfer();
		dataTransfer.items.add(new File([], "a.zip"));
		return document.body.dispatchEvent(new DragEvent("dragenter", { bubbles: true, cancelable: true, dataTransfer }));
	})()`) != "false" {
		t.Error("the page does not accept files when they enter an element")
	}
	for _, tt := range []struct {
		dropped, root string
		want          map[string]string
	}{
		{"hello", "hello", map[string]string{"main.py": "x = 1\n", "empty": "", strings.TrimPrefix(longPath, "hello/"): "deep"}},
		{"sim.py", "sim", map[string]string{"main.py": script, "requirements.txt": "numpy[extra]>=2\nsix\n"}},
	} {
		p.Until(`document.querySelector("h1")?.innerText === "Packs"`)
		p.Drop("main", filepath.Join(dir, tt.dropped))
		p.Until(`document.body.innerText.includes("` + tt.dropped + ` was not installed")`)
		if text := p.Eval(`document.querySelector(".notice.error").innerText`); !strings.Contains(text, "cannot be imported") || !strings.Contains(text, "SyntaxError") {
			t.Errorf("%s: the page says %s", tt.dropped, text)
		}
		root, files := unpacked(t, <-packs.archives)
		if root != tt.root || !maps.Equal(files, tt.want) {
			t.Errorf("%s: got the folder %s with %q, want %s with %q", tt.dropped, root, files, tt.root, tt.want)
		}
		p.ClickNamed("button", "Close")
		p.Until(`!document.querySelector(".notice.error")`) // a drop is lost if the element below it has just been removed
	}
}

// unpacked returns the top folder of an archive, and the text of each file in it.
func unpacked(t *testing.T, body string) (root string, files map[string]string) {
	t.Helper()
	dir := t.TempDir()
	root, err := archive.Unpack(strings.NewReader(body), int64(len(body)), dir, archive.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	files = map[string]string{}
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return root, files
}
