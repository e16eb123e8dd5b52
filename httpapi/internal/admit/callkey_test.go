package admit_test

import (
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/taskpacks"
)

func TestCallKey(t *testing.T) {
	key := func(spec taskpacks.Spec, release, args string) string {
		if spec.Name == "" {
			spec.Name = "p.main.f"
		}
		return string(new(admit.Rules).CacheOf(&spec, release, &fsm.Cache{}).ForArgs([]byte(args)).Key)
	}
	same := key(taskpacks.Spec{Code: "c1"}, "1", `{"x":1}`)
	if key(taskpacks.Spec{Code: "c1"}, "2", `{ "x": 1 }`) != same {
		t.Error("a release with the same code of the function has another key")
	}
	if key(taskpacks.Spec{Code: "c1", Version: "2"}, "1", `{}`) != key(taskpacks.Spec{Code: "c2", Version: "2"}, "2", `{}`) {
		t.Error("the same version with other code has another key")
	}
	for name, other := range map[string]string{
		"code":      key(taskpacks.Spec{Code: "c2"}, "1", `{"x":1}`),
		"version":   key(taskpacks.Spec{Code: "c1", Version: "c1"}, "1", `{"x":1}`),
		"release":   key(taskpacks.Spec{}, "1", `{"x":1}`),
		"function":  key(taskpacks.Spec{Name: "p.main.g", Code: "c1"}, "1", `{"x":1}`),
		"arguments": key(taskpacks.Spec{Code: "c1"}, "1", `{"x":2}`),
	} {
		if other == same {
			t.Errorf("another %s has the same key", name)
		}
	}
}
