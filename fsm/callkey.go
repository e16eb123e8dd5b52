package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"pytasks/taskpacks/rawjson"
)

// ForArgs returns the Cache of a call with these arguments, a JSON object without references to steps.
//
// Two calls get the same key only if no function can tell them apart. So the key covers the text of the
// arguments, except for its white space: a function can see the order of the keys of a dict, and a
// program can see whether it got 1.5 or 1.50. Files are in the text by the digest of their content.
func (c *StepCache) ForArgs(args []byte) *Cache {
	var compact bytes.Buffer
	if json.Compact(&compact, args) == nil {
		args = compact.Bytes()
	}
	type member struct{ name, value []byte }
	var members []member
	for name, value := range rawjson.Members(args) {
		members = append(members, member{name, value})
	}
	if c.AnyOrder {
		slices.SortStableFunc(members, func(a, b member) int { return bytes.Compare(a.name, b.name) })
	}
	sum := sha256.New()
	sum.Write(c.Options.Key)
	for _, m := range members {
		fmt.Fprintf(sum, "%d %s %d ", len(m.name), m.name, len(m.value))
		sum.Write(m.value)
	}
	return &Cache{Key: sum.Sum(nil), MaxAgeMs: c.Options.MaxAgeMs, Renew: c.Options.Renew || c.Forced}
}

func (c *StepCache) valid() bool { return c == nil || c.Options != nil && c.Options.valid() }

// clone returns a copy that shares no memory with the log entry.
func (c *StepCache) clone() *StepCache {
	if c == nil {
		return nil
	}
	return &StepCache{Options: c.Options.clone(), AnyOrder: c.AnyOrder, Forced: c.Forced}
}
