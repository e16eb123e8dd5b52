package sim

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

// TestWebhookClocksSet sets all clocks a day forward or back while the server of a webhook is down. The
// webhook must get its event soon after the server is back.
func TestWebhookClocksSet(t *testing.T) {
	for name, by := range map[string]time.Duration{"forward": 24 * time.Hour, "back": -24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *testing.T, w *world) {
				var isUp, accepted atomic.Bool
				defer w.serveWebhooks(w.net.Host(clientsIP), http.HandlerFunc(func(out http.ResponseWriter, _ *http.Request) {
					if accepted.Store(isUp.Load()); !accepted.Load() {
						out.WriteHeader(http.StatusServiceUnavailable)
					}
				}))()
				w.waitLevel()
				m := w.machines[0]
				put := m.send(t.Context(), http.MethodPut, "/webhooks/hook", `{"url":"`+receiverURL+`"}`, m.adminToken(t))
				if put.Code != http.StatusOK {
					t.Errorf("set the webhook: %d %s", put.Code, put.Body)
				}
				m.runTask(t, http.StatusOK)
				time.Sleep(2 * time.Second)
				w.clockSkew.Store(int64(by))
				time.Sleep(30 * time.Second)
				isUp.Store(true)
				time.Sleep(time.Minute)
				if !accepted.Load() {
					t.Error("the webhook has not got its event a minute after its server was back")
				}
			})
		})
	}
}
