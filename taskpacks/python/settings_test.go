package python

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// settingsOf reads the settings of a machine with these files. Variables may contain $ROOT.
func settingsOf(t *testing.T, files map[string]string, env ...string) (s *settings, root string) {
	root = folder(t, "machine", files)
	all := []string{"HOME=" + root + "/home"}
	for _, variable := range env {
		all = append(all, strings.ReplaceAll(variable, "$ROOT", root))
	}
	return readSettings(all, root+"/etc"), root
}

func TestChoiceOfInstaller(t *testing.T) {
	const pipIndex, uvIndex = "[global]\nindex-url = http://a\n", "[[index]]\nurl = 'http://a'\n"
	for _, tt := range []struct {
		file, text, env  string
		uv, uvOnOldLinux bool
	}{
		{uv: true},
		{file: "etc/pip.conf", text: "[global]\ntimeout = 5\nno-index = false\n", env: "PIP_NO_COLOR=1", uv: true},
		{env: "PIP_INDEX_URL=http://a"},
		{env: "PIP_CERT=/ca.pem"},
		{file: "etc/pip.conf", text: pipIndex, env: "UV_CACHE_DIR=/a"},
		{file: "etc/xdg/pip/pip.conf", text: pipIndex},
		{file: "home/.pip/pip.conf", text: "[install]\nEXTRA_INDEX_URL: http://a\n"},
		{file: "home/.config/pip/pip.conf", text: "index-url = http://a\n"}, // not valid, so the node reports it
		{file: "other.conf", text: pipIndex, env: "PIP_CONFIG_FILE=$ROOT/other.conf"},
		{file: "etc/pip.conf", text: pipIndex, env: "PIP_CONFIG_FILE=" + os.DevNull, uv: true},
		{file: "etc/pip.conf", text: pipIndex, env: "UV_DEFAULT_INDEX=http://a", uv: true},
		{file: "etc/uv/uv.toml", text: uvIndex, env: "PIP_INDEX_URL=http://a", uv: true},
		{file: "home/.config/uv/uv.toml", text: "[pip]\nindex-url = 'http://a'\n", uv: true, uvOnOldLinux: true},
	} {
		files := map[string]string{}
		if tt.file != "" {
			files[tt.file] = tt.text
		}
		s, _ := settingsOf(t, files, tt.env)
		if got, old := s.prefersUV(true), s.prefersUV(false); got != tt.uv || old != tt.uvOnOldLinux {
			t.Errorf("%+v: got uv %v, and without renames %v", tt, got, old)
		}
	}
}

func TestCopiesOfSettings(t *testing.T) {
	s, root := settingsOf(t, map[string]string{
		"etc/pip.conf":              "[global]\ntimeout = 1\nretries = 1\n",
		"home/.pip/pip.conf":        "\ufeff[DEFAULT]\r\n; why\r\nTimeout: 2\r\n[global]\r\ncert = ~/ca.pem\r\nlog = ~/log\r\n",
		"home/.config/pip/pip.conf": "[install]\n  find_links =\n    ~/a\n\n    # not ~/b\n    http://c/#d\n  pre = yes\n",
		"home/.config/uv/uv.toml":   "offline = true\n",
		"home/ca.pem":               "", "home/log": "", "home/a/x": "", "home/b/x": "", "c d/x": "", "e/x": "",
	}, "PIP_EXTRA_INDEX_URL=http://a file://$ROOT/c%20d", "SSL_CERT_DIR=$ROOT/e:/absent")
	dir := t.TempDir()
	env, err := s.write(dir)
	if want := []string{"PIP_CONFIG_FILE=" + dir + "/pip.conf", "XDG_CONFIG_HOME=" + dir}; err != nil || !slices.Equal(env, want) {
		t.Errorf("got %q, %v; want %q", env, err, want)
	}
	for file, want := range map[string]string{
		"pip.conf": "[global]\ncert = /home/ca.pem\nlog = /home/log\nretries = 1\ntimeout = 2\n" +
			"[install]\nfind-links = /home/a\n    http://c/#d\npre = yes\n",
		"uv/uv.toml": "offline = true\n",
	} {
		if got, _ := os.ReadFile(filepath.Join(dir, file)); strings.ReplaceAll(string(got), root, "") != want {
			t.Errorf("%s has %q, want %q", file, got, want)
		}
	}
	if got, want := strings.ReplaceAll(strings.Join(s.paths(), ","), root, ""), "/c d,/e,/home/a,/home/ca.pem"; got != want {
		t.Errorf("installers may read %s, want %s", got, want)
	}
}

func TestAuthoritiesOfInstallers(t *testing.T) {
	pem := func(kind, content string) string {
		return "-----BEGIN " + kind + "-----\n" + content + "\n-----END " + kind + "-----"
	}
	files := map[string]string{"home/own.pem": pem("PRIVATE KEY", "secret") + pem("CERTIFICATE", "own")}
	s, _ := settingsOf(t, files, "SSL_CERT_FILE=$ROOT/home/own.pem")
	if env, err := s.write(t.TempDir()); env != nil || err != nil {
		t.Errorf("without a store, got %q, %v; want the installers to keep their own authorities", env, err)
	}
	files["etc/pki/tls/certs/ca-bundle.crt"] = pem("CERTIFICATE", "system")
	s, _ = settingsOf(t, files, "SSL_CERT_FILE=$ROOT/home/own.pem")
	env, err := s.write(t.TempDir())
	must(t, err)
	for _, name := range []string{"SSL_CERT_FILE", "PIP_CERT"} {
		got, _ := os.ReadFile(lookup(env, name))
		if want := pem("CERTIFICATE", "system") + "\n" + pem("CERTIFICATE", "own"); string(got) != want {
			t.Errorf("the file in %s has %q, want %q", name, got, want)
		}
	}
}

func TestPipFilesOnMacOS(t *testing.T) {
	const support = "Library/Application Support/pip/pip.conf"
	for _, file := range []string{".config/pip/pip.conf", support} {
		home := folder(t, "home", map[string]string{file: ""})
		want := []string{"/" + support, home + "/.pip/pip.conf", home + "/" + file}
		if got := pipFiles([]string{"HOME=" + home}, "/etc", "darwin"); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
