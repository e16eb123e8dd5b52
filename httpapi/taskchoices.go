package httpapi

import (
	"pytasks/fsm"
)

// appendChoices writes what the caller has chosen for a task, where the other fields show only the effect. A client
// needs it to submit the same task again, and to tell a chosen id from a generated one.
func appendChoices(b []byte, t *fsm.Task) []byte {
	if _, looksGenerated := fsm.ParseKey(t.CustomId); looksGenerated {
		b = append(b, `,"custom_id":true`...)
	}
	if ms := t.Expires.GetAfterMs(); ms > 0 {
		b = appendSeconds(append(b, `,"expires":`...), ms)
	}
	if ms := t.Deadline.GetAfterMs(); ms > 0 {
		b = appendSeconds(append(b, `,"deadline":`...), ms)
	}
	switch cache := t.Cache.GetOptions(); {
	case cache == nil:
	case cache.Renew:
		b = append(b, `,"cache":false`...)
	case cache.MaxAgeMs > 0:
		b = appendSeconds(append(b, `,"cache":`...), cache.MaxAgeMs)
	default:
		b = append(b, `,"cache":true`...)
	}
	return b
}
