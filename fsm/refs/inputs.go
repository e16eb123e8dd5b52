package refs

import (
	"fmt"
	"strconv"

	"pytasks/taskpacks/rawjson"
)

// ParseInputs is Parse for the args of a task that has count inputs. There, "$from" is the position of an input,
// which Ref.Input returns, and "$item" means nothing.
func ParseInputs(text []byte, count int) (*Template, error) {
	t := &Template{text: text}
	for start, end := range rawjson.ObjectsWithAny(text, fromKey) {
		var r Ref
		for key, value := range rawjson.Members(text[start:end]) {
			switch path, isText := rawjson.Text(value); {
			case string(key) == fromKey:
				if i, ok := Index(string(value)); !ok || i >= count {
					return nil, fmt.Errorf(`"$from" must be a position in inputs, from 0 to %d, not %s`,
						count-1, describe(value))
				}
				r.Step = string(value)
			case string(key) == pathKey && isText:
				if err := checkPath(string(path)); err != nil {
					return nil, err
				}
				r.Path = string(path)
			default:
				return nil, fmt.Errorf(`a reference to an input has only "$from", and a text in "path"; this one has %q`,
					clip(key))
			}
		}
		t.refs = append(t.refs, placedRef{r, start, end})
	}
	return t, nil
}

// IsInput reports whether a JSON value is a reference to an input, valid or not.
func IsInput(value []byte) bool {
	if !IsRef(value) {
		return false
	}
	_, isFrom := member(value, fromKey)
	return isFrom
}

// Input returns the position of the input that a reference from ParseInputs stands for.
func (r Ref) Input() int {
	i, _ := strconv.Atoi(r.Step) // ParseInputs has checked it
	return i
}
