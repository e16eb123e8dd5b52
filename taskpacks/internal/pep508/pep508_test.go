package pep508

import (
	"errors"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"Django":                           "django",
		"celery [redis, SQS] (>=5.2, <6)":  "celery[redis,sqs]>=5.2, <6",
		"Foo_Bar==1.0 --hash=sha256:ab":    "foo-bar==1.0",
		`a>=1;python_version<"3.9"`:        `a>=1 ; python_version<"3.9"`,
		"a @ git+https://example.com/a@v1": "a @ git+https://example.com/a@v1",
		"-e .":                             "",
		"./lib":                            "",
		"django 4.2":                       "",
		"django=4.2":                       "",
	} {
		got := ""
		if r, ok := Parse(text); ok {
			got = r.String()
		}
		if got != want {
			t.Errorf("Parse(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestMarkers(t *testing.T) {
	m := Machine{
		Variables: map[string]string{"sys_platform": "linux", "python_version": "3.11", "extra": "my-extra"},
		Matches: func(version, clause string) (bool, error) {
			if version != "3.11" {
				return false, errors.New("not a version")
			}
			return clause == ">=3.9", nil
		},
	}
	for _, c := range []struct {
		marker      string
		applies, ok bool
	}{
		{"", true, true},
		{`python_version >= "3.9"`, true, true},
		{`sys_platform == 'win32' and python_version<'3' or extra == "My_Extra"`, true, true},
		{`sys_platform == 'win32' and (python_version<'3' or extra == "My_Extra")`, false, true},
		{`'lin' not  in sys_platform`, false, true},
		{`unknown == "x"`, false, false},
		{`(sys_platform == "darwin"`, false, false},
		{strings.Repeat("(", 100_000), true, false},
	} {
		if applies, ok := m.Applies(c.marker); ok != c.ok || ok && applies != c.applies {
			t.Errorf("Applies(%.80q) = %v, %v, want %v, %v", c.marker, applies, ok, c.applies, c.ok)
		}
	}
}

func TestWithoutEditable(t *testing.T) {
	for line, want := range map[string]string{
		"-e .": ".", "-e./lib": "./lib", "--editable=lib[x]": "./lib[x]", `--editable "my lib"`: "./my lib",
		"-e file:lib": "file:lib", "-e a @ ./lib": "a @ ./lib", "-e ${HOME}/a": "${HOME}/a", "lib": "lib",
		"-e git+https://example.com/a@1#egg=a": "git+https://example.com/a@1#egg=a", "--extra-index-url x": "--extra-index-url x",
	} {
		if got := WithoutEditable(line); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}
