package manual

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/taskpacks"
)

// TestLimitsPage checks that docs/reference/limits.md has every node option that is a limit, with its default.
func TestLimitsPage(t *testing.T) {
	page, cfg := read(t, "docs/reference/limits.md"), config.Default()
	for _, o := range config.Options(&cfg) {
		row := regexp.MustCompile("(?m)^\\|.*`--" + o.Name + "`.*").FindString(page)
		if row == "" && strings.HasPrefix(o.Name, "max-") {
			t.Errorf("the page lacks --%s", o.Name)
		}
		value := reflect.ValueOf(o.Field).Elem()
		if row == "" || value.IsZero() {
			continue
		}
		n := value.Int()
		want := fmt.Sprintf(`%d|%g MiB|%g GiB`, n, float64(n)/(1<<20), float64(n)/(1<<30))
		if d, ok := value.Interface().(time.Duration); ok {
			want = fmt.Sprintf(`%g minutes|%g h|%g days`, d.Minutes(), d.Hours(), d.Hours()/24)
		}
		if !regexp.MustCompile(` (` + want + `) `).MatchString(strings.ReplaceAll(row, ",", "")) {
			t.Errorf("the row of --%s has none of %s: %s", o.Name, want, row)
		}
	}
}

// TestManifestPage checks that every field of package.json is described.
func TestManifestPage(t *testing.T) {
	text := read(t, "docs/reference/manifest.md") + read(t, "docs/reference/task-options.md")
	for _, object := range []any{taskpacks.Manifest{}, taskpacks.TaskManifest{}, taskpacks.ParamManifest{}} {
		for _, field := range reflect.VisibleFields(reflect.TypeOf(object)) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if name != "" && name != "-" && !strings.Contains(text, code(name)) {
				t.Errorf("neither manifest.md nor task-options.md has the field %s of %T", name, object)
			}
		}
	}
}

// TestGoClientPage checks that the client has the methods that docs/reference/go-client.md lists.
func TestGoClientPage(t *testing.T) {
	_, table, found := strings.Cut(read(t, "docs/reference/go-client.md"), "| for | methods |")
	if !found {
		t.Fatal("the page has no table of methods")
	}
	table, _, _ = strings.Cut(table, "\n\n")
	for _, m := range inlineCode.FindAllStringSubmatch(table, -1) {
		if _, ok := reflect.TypeFor[*client.Client]().MethodByName(m[1]); !ok {
			t.Errorf("the client has no method %s", m[1])
		}
	}
}
