package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestTaskEnv(t *testing.T) {
	t.Setenv("INHERITED", "a,b")
	t.Setenv("EMPTY", "")
	for _, tt := range []struct {
		what, variable, yaml string
		args, want           []string
	}{
		{what: "flags", args: []string{"--task-env", "A=1, 2=3 ", "--task-env=INHERITED,EMPTY", "--task-env", "B="},
			want: []string{"A=1, 2=3 ", "INHERITED=a,b", "EMPTY=", "B="}},
		{what: "variable", variable: "INHERITED, A=1,B=x=y", want: []string{"INHERITED=a,b", "A=1", "B=x=y"}},
		{what: "list in the file", yaml: "task-env:\n  - NO_PROXY=a,b\n  - INHERITED\n",
			want: []string{"NO_PROXY=a,b", "INHERITED=a,b"}},
		{what: "flag over file", args: []string{"--task-env", "A=1"}, yaml: "task-env: B=2", want: []string{"A=1"}},
		{what: "the node lacks it", args: []string{"--task-env", "NOT_SET_ANYWHERE"}},
	} {
		cfg, err := load(t, tt.args, map[string]string{"PYTASKS_TASK_ENV": tt.variable}, tt.yaml)
		if err == nil {
			err = cfg.Validate()
		}
		if got, _ := cfg.TaskEnv.Resolve(); err != nil || !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, %v, want %q", tt.what, got, err, tt.want)
		}
	}
}

func TestTaskEnvErrors(t *testing.T) {
	const secret = "hunter2"
	var many []string
	for i := range maxVariables + 1 {
		many = append(many, fmt.Sprintf("V%d=%s", i, secret))
	}
	for variable, want := range map[string]string{
		"HOME=" + secret:                      "HOME: the node sets this variable itself",
		"PYTASKS_SECRET":                      "PYTASKS_SECRET: the node sets",
		"OMP_NUM_THREADS=2":                   "use cpu= in @task",
		"PYTHONPATH=/" + secret:               "python -I",
		"=" + secret:                          "entry 1 is not NAME or NAME=VALUE",
		"A,TOKEN " + secret:                   "entry 2 is not NAME or NAME=VALUE",
		"A=1,A=" + secret:                     "A is set twice",
		"A=\x00" + secret:                     "zero byte",
		"NO_PROXY=localhost," + secret:        "PYTASKS_TASK_ENV: commas separate the variables",
		"A=" + strings.Repeat(secret, 10_000): "at most 64KiB",
		strings.Join(many, ","):               "at most 128",
	} {
		cfg, err := load(t, nil, map[string]string{"PYTASKS_TASK_ENV": variable}, "")
		if err == nil {
			err = cfg.Validate()
		}
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret) {
			t.Errorf("%.40q: got %.200v, want %q and no value", variable, err, want)
		}
	}
}

func TestTaskEnvIsNotPrinted(t *testing.T) {
	t.Setenv("INHERITED", "hunter1")
	cfg := Default()
	cfg.TaskEnv = Variables{"INHERITED", "TOKEN=hunter2"}
	var out strings.Builder
	if err := Write(&out, &cfg); err != nil {
		t.Fatal(err)
	}
	if all := out.String() + fmt.Sprintf("%+v", cfg); strings.Contains(all, "hunter") {
		t.Errorf("a value is printed:\n%s", all)
	}
	again, err := load(t, nil, nil, out.String())
	if err != nil || !slices.Equal(again.TaskEnv, Variables{"INHERITED"}) ||
		!strings.Contains(out.String(), "# task-env TOKEN=***\n") {
		t.Errorf("got %v, %v, want INHERITED, and TOKEN as a comment, in:\n%s", again.TaskEnv, err, &out)
	}
}
