package taskpacks

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestValidateServiceOptions(t *testing.T) {
	for fields, want := range map[string]string{
		`"concurrency":10000,"release":"latest","on_abort":"shop.a-b:c","priority":0`: "",
		`"limit":{"key":"k","rate":"1/s"},"meta":[1]`:                                 "",
		`"schedules":[{"name":"a","args":{}},{"name":"b","options":{}}]`:              "",

		`"concurrency":10001`:                           "concurrency 10001",
		`"concurrency":-1`:                              "concurrency -1",
		`"release":"1.0"`:                               "release",
		`"release":"latest","cache":-1`:                 "cache",
		`"on_abort":"other.f"`:                          "type of pack shop",
		`"on_abort":"shop.*"`:                           "type of pack shop",
		`"priority":10`:                                 "priority 10",
		`"limit":{"running":1}`:                         "limit",
		`"schedules":[{"name":"a"},{"name":"a"}]`:       "used twice",
		`"schedules":[{"name":"a","args":[]}]`:          "args must be",
		`"meta":"` + strings.Repeat("x", MaxMeta) + `"`: "meta has",
	} {
		var s Spec
		if err := json.Unmarshal([]byte(`{"name":"shop.f",`+fields+`}`), &s); err != nil {
			t.Fatal(err)
		}
		err := s.Validate()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%.60s: got the error %v, want %q", fields, err, want)
		}
		if err == nil && !s.NeedsLevel3() {
			t.Errorf("%s: older nodes may see the spec", fields)
		}
	}
}
