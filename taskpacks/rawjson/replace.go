package rawjson

import "bytes"

// Replace returns a copy of an object in which each value is the result of change. Everything else
// stays as it is written. For other values than objects, it returns the value.
func Replace(object []byte, change func(key string, value []byte) []byte) []byte {
	if !bytes.HasPrefix(bytes.TrimSpace(object), []byte("{")) {
		return object
	}
	result, done := make([]byte, 0, len(object)), 0
	for key, value := range Members(object) {
		start := cap(object) - cap(value) // the value is a part of the object
		result = append(append(result, object[done:start]...), change(string(key), value)...)
		done = start + len(value)
	}
	return append(result, object[done:]...)
}
