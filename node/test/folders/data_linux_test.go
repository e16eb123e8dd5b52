package folders

import (
	"testing"

	"pytasks/node/test/harness"
)

func TestData(t *testing.T) {
	for _, m := range machines(t, root, translated, blindTranslated, user, blindRoot, blindUser) {
		t.Run(m.Name, func(t *testing.T) {
			classes := []string{"data.py", "Workers"}
			if harness.SkipIfShort(t); m == translated {
				classes = append(classes, "Ways", "Changes", "Mistakes")
			} else if m != root && m != blindTranslated {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			m.newCluster(t, 1).run(t, nil, classes...)
		})
	}
}

// TestDataWithMounts repeats what TestData does only on a node that translates paths.
func TestDataWithMounts(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	user.orChosen(t).newCluster(t, 1).run(t, nil, "data.py", "Ways", "Changes")
}

func TestDataOnThreeNodes(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	shared := openFolder(t)
	c := user.orChosen(t).newCluster(t, 3, "--task-write", shared)
	for _, p := range c.nodes {
		p.Flags = append(p.Flags, "--label", "name="+p.Name)
	}
	c.run(t, []string{"SHARED=" + shared}, "data.py", "Nodes")
}
