package agent

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"pytasks/node/config"
	nodeoptions "pytasks/node/internal/options"
	"pytasks/node/internal/up/protocol"
)

func TestRefusedOptions(t *testing.T) {
	for pairs, want := range map[string]string{
		"cpu=3": "cpus", "cpus": "needs a value", "cpus=many": "not a whole number", "cpus=1 slots=2": "set twice",
		"memory=16": "add a unit", "http=:1": "--ports",
		"pools=[] fleets=[]": "older name", "data-dirs=/a": "itself", "data-pool=/a": "itself",
		"label=" + strings.Repeat("x", 256<<10): "at most 256 KiB",
	} {
		_, err := nodeoptions.ParseSet(strings.Fields(pairs))
		wantError(t, err, want)
	}
	a := &agent{folder: folder(t.TempDir())}
	_, _, err := a.load(protocol.Spec{Name: "a", Settings: &protocol.Settings{Options: protocol.Options{"pools": {"x"}}}})
	wantError(t, err, "list of fleets")
}

// The node reads from its file what the user has written, whatever that means in YAML.
func TestOptionsReachTheNode(t *testing.T) {
	a := &agent{folder: folder(t.TempDir())}
	write(t, a.path(optionsFile), "cpus: 1\nguest:\nlabel: [old=1]\nindex: []\n"+
		"pools:\n- name: p\n  max: 1\n  cpus: 1\n  command: |\n    echo 'a: b' # c\n")
	set, err := nodeoptions.ParseSet([]string{"label=a=no", "--label=b=1", "task_env=A=x, y: [#\n", "python=null", "keep-finished=90"})
	if err != nil {
		t.Fatal(err)
	}
	want, text, err := a.load(protocol.Spec{Name: "a", Ports: protocol.Ports{1, 2, 3}, Settings: &protocol.Settings{Options: set}})
	if err != nil {
		t.Fatal(err)
	}
	write(t, a.path(configFile), string(text))
	got, flags := config.Default(), pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Bind(flags, &got)
	if err := config.Load(flags, func(string) string { return "" }, a.path(configFile)); err != nil {
		t.Fatal(err)
	}
	values := fmt.Sprintf("%v %v %v %q %v %v", got.CPUs, got.Guest, got.Labels, []string(got.TaskEnv), got.Python, got.KeepFinished)
	if values != `1 true [a=no b=1] ["A=x, y: [#\n"] null 1m30s` || got.Pools != want.Pools {
		t.Errorf("the node has %s and the pools %q from:\n%s", values, got.Pools, text)
	}
}

// Both names of an option override each other, and are stored as earlier releases know them.
func TestRenamedOption(t *testing.T) {
	const fleet = "[{name: %s, command: x, max: 1, cpus: 1}]"
	for _, names := range [][2]string{{"fleets", "pools"}, {"pools", "fleets"}} {
		a := &agent{folder: folder(t.TempDir())}
		write(t, a.path(optionsFile), names[0]+": "+fmt.Sprintf(fleet, "own"))
		for value, want := range map[string]string{"": "own", fmt.Sprintf(fleet, "set"): "set"} {
			set, err := nodeoptions.ParseSet([]string{names[1] + "=" + value})
			if _, ok := set["pools"]; !ok || err != nil {
				t.Fatalf("got %v and %v, want the key pools", set, err)
			}
			_, text, err := a.load(protocol.Spec{Name: "a", Ports: protocol.Ports{1, 2, 3}, Settings: &protocol.Settings{Options: set}})
			if err != nil || !strings.Contains(string(text), "pools: [{name: "+want) || strings.Contains(string(text), "fleets") {
				t.Errorf("%v: got %v, want the fleet %s under pools in:\n%s", names, err, want, text)
			}
		}
	}
}

func TestGrantsLeaveOtherKeysAlone(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	const own = "# mine\r\nssh-rsa AAAA ann\nx pytasks:lab-a:b\nssh-rsa BBBB without an end"
	write(t, home+"/dotfile", own)
	f := folder("/nodes/default-a")
	err := errors.Join(os.Mkdir(home+"/.ssh", 0o700), os.Symlink("../dotfile", authorizedKeys()))
	for _, node := range []string{"b", "b2", "b"} {
		err = errors.Join(err, f.editGrants(node, "key"+f.grantMark()+node+"\n"))
	}
	if got := f.granted(); !slices.Equal(got, []string{"b", "b2"}) {
		t.Errorf("got keys of %q, want b and b2", got)
	}
	err = errors.Join(err, f.editGrants("", ""))
	_, notALink := os.Readlink(authorizedKeys())
	if got, _ := os.ReadFile(authorizedKeys()); string(got) != own || err != nil || notALink != nil {
		t.Errorf("got %q, %v, %v; want a link to %q", got, err, notALink, own)
	}
}
