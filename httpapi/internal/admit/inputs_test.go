package admit_test

import (
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
)

// level3 is the state of a cluster in which some nodes cannot pass results between tasks.
type level3 struct{ level2 }

func (level3) Level() uint32 { return 3 }

func TestGraphsNeedLevel4(t *testing.T) {
	s, _ := shop(func(o *httpapi.Options) { o.State = level3{} })
	for _, option := range []string{`"inputs":["a"]`, `"readers":1`, `"gpu":0.5`} {
		w := s.Do("POST", "/task", `{"type":"shop.plain","args":{},`+option+`}`)
		if apitest.Decode(t, w).Code != "upgrade_needed" {
			t.Errorf("%s: got %d %s, want upgrade_needed", option, w.Code, w.Body)
		}
	}
}
