package wire

import (
	"encoding/json"
	"strconv"
	"strings"

	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// PortableWorkflow rewrites the options of a workflow's steps in the spellings that every release reads.
func PortableWorkflow(definition []byte) []byte {
	return rawjson.Replace(definition, func(key string, steps []byte) []byte {
		if key != "steps" || steps[0] != '[' {
			return steps
		}
		list := []byte("[")
		for step := range rawjson.Elements(steps) {
			if len(list) > 1 {
				list = append(list, ',')
			}
			list = append(list, rawjson.Replace(step, PortableOption)...)
		}
		return append(list, ']')
	})
}

// PortableOption rewrites one field of a task or a step. It does not change an invalid value.
func PortableOption(key string, value []byte) []byte {
	var kind OptionKind
	if i := FieldIndex(key); i >= 0 && OptionTable[i].In&InStep != 0 {
		kind = OptionTable[i].Kind
	}
	text := string(value)
	if unquoted, ok := rawjson.Text(value); ok {
		text = string(unquoted)
	}
	portable, err := text, error(nil)
	switch {
	case kind == KindObject, kind == KindLimit:
		return rawjson.Replace(value, func(field string, v []byte) []byte { return PortableOption(key+"."+field, v) })
	case kind == KindDuration, key == "retry.initial", key == "retry.max":
		portable, err = forms.PortableDuration(text)
	case kind == KindMoment:
		portable, err = forms.PortableMoment(text, nil)
	case kind == KindAge:
		portable, err = forms.PortableAge(text)
	case kind == KindSize:
		portable, err = forms.PortableSize(text)
	case key == "limit.rate":
		portable = forms.PortableRate(text)
	case kind == KindCPU:
		if n, err := forms.CPU(text); err == nil && value[0] == '"' {
			return strconv.AppendFloat(nil, n, 'f', -1, 64)
		}
	}
	if err != nil || portable == text {
		return value
	}
	return rawjson.Quote(portable)
}

// LimitObject converts a limit that is written as text, such as customer-42=3,10/m, to JSON. It
// does not check the values.
func LimitObject(text string) json.RawMessage {
	b := []byte(`{"key":`)
	i := strings.LastIndexByte(text, '=')
	if i < 0 {
		return append(append(b, rawjson.Quote(text)...), '}')
	}
	b = append(b, rawjson.Quote(text[:i])...)
	for part := range strings.SplitSeq(text[i+1:], ",") {
		if strings.Contains(part, "/") {
			b = append(append(b, `,"rate":`...), rawjson.Quote(part)...)
		} else {
			b = append(append(b, `,"running":`...), NumberOrString(part)...)
		}
	}
	return append(b, '}')
}

// NumberOrString converts the text of a query parameter to JSON: to a number if it is one,
// otherwise to a string.
func NumberOrString(text string) []byte {
	if json.Valid([]byte(text)) && (text[0] == '-' || '0' <= text[0] && text[0] <= '9') {
		return []byte(text)
	}
	return rawjson.Quote(text)
}
