package upgrade

import (
	"maps"
	"strings"
	"testing"
)

// folders is what useFolders has left in a cluster. It is saved with the data directories of each release, so its
// fields can only be added to.
type folders struct {
	Name   string `json:"name"` // of the run, and of the label for which it waits
	isLost bool   // the cluster comes from a snapshot, which has no folders
}

// useFolders submits a shell command that waits with its folder. That has a program, a link, an empty folder and a
// file of several blocks. It needs level 5.
func useFolders(s session, caller release, name string) *folders {
	s.T.Helper()
	newLaptop(s).sh(caller, `name=`+name+`; mkdir -p data/empty; echo $name >data/näme; ln -s data/näme link
		head -c 5000000 /dev/zero >large; echo end >>large; echo old >log
		touch -t 202006010000 large; echo 'date -r large +%Y' >year; chmod +x year
		pytasks submit -d --run $name --where $name=open --environment nodes \
			'./year; cksum <large; cat link >data/empty/copy; echo new >>log'`)
	return &folders{Name: name}
}

// finish lets the command run on this node, and fetches its files to another laptop.
func (f *folders) finish(s session, caller release) {
	s.T.Helper()
	s.open(f.Name)
	if f.isLost {
		s.await("/runs/"+f.Name, `{"status":"FAILURE"}`)
		return
	}
	l := newLaptop(s)
	l.check(caller, "pytasks runs attach "+f.Name, "2020\n1197655747 5000004\n")
	l.checkFiles(files{"data/empty/copy": f.Name + "\n", "log": "old\nnew\n"})
}

// submitted is what useSubmit has left in a cluster. It is saved with the data directories of each release, so its
// fields can only be added to.
type submitted struct {
	Python string `json:"python"` // the version that ran survey.py, such as 3.11
	isLost bool   // the cluster comes from a snapshot, which has no folders
}

// useSubmit leaves a program that has ended, and one that is running. It needs level 5.
func useSubmit(s session, r release) *submitted {
	s.T.Helper()
	l := newLaptop(s)
	l.sh(r, `pytasks submit -d --run ended --environment nodes 'echo out; echo error >&2; echo half >report; exit 7'`)
	s.await("/runs/ended", `{"status":"FAILURE"}`)
	l.activate(virtualEnvironment(s.T))
	submitSurvey(l, r)
	return &submitted{Python: pythonVersion(s.T)}
}

// finish attaches to both programs from other laptops. The running one continues from its last save.
func (u *submitted) finish(s session) {
	t := s.T
	t.Helper()
	l := newLaptop(s)
	l.check(current, `pytasks runs attach ended 2>../errors || echo $?; grep -x error ../errors`, "out\n7\nerror\n")
	l.checkFiles(files{"report": "half\n"})

	s.open("running")
	if u.isLost {
		s.await("/runs/running", `{"status":"FAILURE"}`)
		return
	}
	if u.Python != pythonVersion(t) { // another Python may write other pickles, and then its calls run again
		return
	}
	l = newLaptop(s)
	checkResultsReused(t, l.sh(current, "pytasks runs attach running"))
	l.checkFiles(surveyed(nil))
}

const (
	// prepareSurvey begins a script that runs testdata/laptop/survey.py.
	prepareSurvey = `cp "$PROGRAMS/survey.py" .; echo x >input; echo old >log; touch obsolete; `
	// surveyLog is what its calls append to the file log.
	surveyLog = "call 1\ncall 2\ncall 3\ncall 4\n"
)

// surveyed returns the files that two starts of survey.py write, with some changes.
func surveyed(changes files) files {
	all := files{
		"out/1": "x\n", "out/2": "x\nx\n", "out/3": "x\nx\nx\n", "out/4": "x\nx\nx\nx\n",
		"log": "old\n" + surveyLog, "latest": "4\n", "starts": "start\nstart\n",
	}
	maps.Copy(all, changes)
	return all
}

// submitSurvey submits survey.py as the run "running". It returns when the program has saved its folder, and waits for
// the label running=open.
func submitSurvey(l *laptop, r release) {
	l.T.Helper()
	l.sh(r, prepareSurvey+`pytasks submit -d --run running python survey.py running --wait`)
	l.await("/task?tag=last-of-running", `{"items":[{"status":"PENDING"}]}`)
}

// checkResultsReused checks that two starts of survey.py have printed the same results.
func checkResultsReused(t *testing.T, out string) {
	t.Helper()
	if first, second, _ := strings.Cut(out, "\n"); len(strings.Fields(first)) != 3 || second != first+"\n" {
		t.Errorf("the program has printed %q, want the same three results before and after its restart", out)
	}
}
