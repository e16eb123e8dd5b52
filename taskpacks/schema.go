package taskpacks

import (
	"encoding/json"
	"math"
	"strconv"

	"pytasks/taskpacks/rawjson"
)

// Schema returns the JSON Schema (draft 2020-12) of the arguments that Check accepts, with the
// params in the order of their declaration. Check is stricter in three ways that JSON Schema cannot
// express: 1.0 is not an integer, a float must fit into its bits, and a datetime must have a
// capital T and Z and no leap second.
func (s *Spec) Schema() json.RawMessage {
	dst := []byte(`{"$schema":"https://json-schema.org/draft/2020-12/schema"`)
	if s.Doc != "" {
		dst = append(append(dst, `,"description":`...), rawjson.Quote(s.Doc)...)
	}
	dst = append(dst, ',')
	return append(appendFields(dst, s.Params), '}')
}

// Schema returns the JSON Schema of the values that fit the type. For a datetime, the schema allows
// only the full format with time and offset.
func (t *Type) Schema() json.RawMessage { return t.appendSchema(nil) }

func (t *Type) appendSchema(dst []byte) []byte {
	return append(t.appendRules(append(dst, '{')), '}')
}

// appendRules appends the members of the type's schema without the braces. KindAny has no members.
func (t *Type) appendRules(dst []byte) []byte {
	switch t.Kind {
	case KindInt:
		return t.appendBounds(append(dst, `"type":"integer"`...))
	case KindFloat:
		return append(dst, `"type":"number"`...)
	case KindStr:
		return append(dst, `"type":"string"`...)
	case KindBool:
		return append(dst, `"type":"boolean"`...)
	case KindNull:
		return append(dst, `"type":"null"`...)
	case KindDatetime:
		return append(dst, `"type":"string","format":"date-time"`...)
	case KindFile:
		return append(dst, fileRules...)
	case KindList:
		return t.appendOf(append(dst, `"type":"array"`...), `,"items":`)
	case KindDict:
		return t.appendOf(append(dst, `"type":"object"`...), `,"additionalProperties":`)
	case KindObject:
		return appendFields(dst, t.Fields)
	case KindOptional:
		return append(t.Of.appendSchema(append(dst, `"anyOf":[`...)), `,{"type":"null"}]`...)
	case KindUnion:
		dst = append(dst, `"anyOf":[`...)
		for i := range t.AnyOf {
			dst = t.AnyOf[i].appendSchema(rawjson.AppendComma(dst, i))
		}
		return append(dst, ']')
	case KindLiteral:
		dst = append(dst, `"enum":[`...)
		for i, value := range t.Values {
			dst = append(rawjson.AppendComma(dst, i), value...)
		}
		return append(dst, ']')
	}
	return dst
}

// fileRules describe a File. Callers may leave out everything but the digest.
const fileRules = `"type":"object","title":"File","description":"A file, as POST /files returns it.",` +
	`"properties":{"$file":{"type":"string","pattern":"^[0-9a-f]{64}$"},"name":{"type":"string"},` +
	`"size":{"type":"integer"},"type":{"type":"string"}},"required":["$file"]`

// appendOf appends the schema for the elements of a list or the values of a dict, if they have a
// type.
func (t *Type) appendOf(dst []byte, rule string) []byte {
	if t.Of == nil || t.Of.Kind == KindAny {
		return dst
	}
	return t.Of.appendSchema(append(dst, rule...))
}

func (t *Type) appendBounds(dst []byte) []byte {
	if t.Bits == 0 {
		return dst
	}
	low, high := int64(math.MinInt64)>>(64-t.Bits), uint64(math.MaxInt64)>>(64-t.Bits)
	if t.Unsigned {
		low, high = 0, math.MaxUint64>>(64-t.Bits)
	}
	dst = strconv.AppendInt(append(dst, `,"minimum":`...), low, 10)
	return strconv.AppendUint(append(dst, `,"maximum":`...), high, 10)
}

// appendFields appends the schema of an object that has these fields, and others only for **kwargs.
func appendFields(dst []byte, params []Param) []byte {
	dst = append(dst, `"type":"object","properties":{`...)
	n := 0
	for i := range params {
		p := &params[i]
		if p.Variadic == VariadicKwargs {
			continue
		}
		n++
		dst = append(append(rawjson.AppendComma(dst, n-1), rawjson.Quote(p.Name)...), ':', '{')
		start := len(dst)
		dst = p.Type.appendRules(dst)
		if p.Default != nil {
			dst = append(append(rawjson.AppendComma(dst, len(dst)-start), `"default":`...), p.Default...)
		}
		if p.Variadic == VariadicArgs {
			dst = append(rawjson.AppendComma(dst, len(dst)-start), `"x-variadic":true`...)
		}
		dst = append(dst, '}')
	}
	dst = append(dst, `},"required":[`...)
	n = 0
	for i := range params {
		if params[i].Required && params[i].Variadic != VariadicKwargs {
			dst = append(rawjson.AppendComma(dst, n), rawjson.Quote(params[i].Name)...)
			n++
		}
	}
	if others := kwargsOf(params); others != nil {
		return others.appendSchema(append(dst, `],"additionalProperties":`...))
	}
	return append(dst, `],"additionalProperties":false`...)
}
