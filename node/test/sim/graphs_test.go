package sim

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
)

// TestValuesBetweenLightNodes: every kind of node gets the values of every other kind without a remake, although
// attached nodes and other light nodes cannot call each other.
func TestValuesBetweenLightNodes(t *testing.T) {
	var w *world
	synctest.Test(t, func(t *testing.T) {
		w = newWorld(t, 1, 3)
		w.maxVoters = 3
		w.net.SetDelay(0, networkDelay)
		w.useSecret()
		w.addTemporary()
		w.addTemporary().hidden = true
		w.addTemporary().hidden = true
		w.addTemporary().invited = true
		if w.startAll(); w.waitHealthy(startTimeout) {
			w.passValues(t)
		}
		w.stopAll()
	})
	w.report(t)
}

func (w *world) passValues(t *testing.T) {
	api := w.leader()
	token := api.adminToken(t)
	for _, m := range w.machines {
		api.send(t.Context(), http.MethodPost, "/nodes/"+m.name+"/labels", `{"at":"`+m.name+`"}`, token)
	}
	const step = `{"type":"chaos.main.mix","where":{"at":%q},"args":{"n":%d,"ms":0,"random":false,%s}`
	for i, holder := range w.machines {
		for j, reader := range w.machines {
			n := i*len(w.machines) + j
			body := `{"tasks":[` + fmt.Sprintf(step, holder.name, n, `"form":"file","inputs":[]},"readers":1`) + "," +
				fmt.Sprintf(step, reader.name, n, `"form":"","inputs":[{"$from":0}]},"inputs":[0]`) + `]}`
			var batch struct{ IDs []string }
			if err := json.Unmarshal(api.request(t, http.MethodPost, "/tasks/batch", body, http.StatusOK), &batch); err != nil || batch.IDs == nil {
				return
			}
			task := api.send(t.Context(), http.MethodGet, "/task/"+batch.IDs[1]+"?wait=30s", "", "").Body
			remakes := api.send(t.Context(), http.MethodGet, "/task?parent="+batch.IDs[0], "", "").Body
			if stringField(task.Bytes(), "status") != "SUCCESS" || strings.Contains(remakes.String(), "recomputes") {
				t.Errorf("from %s to %s: got %.200s and the remakes %.200s, want a success without any", holder.name, reader.name, task, remakes)
			}
		}
	}
}
