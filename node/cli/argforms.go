package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"pytasks/node/client"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/textfile"
)

// A parameter without a type takes any text. So a typing mistake can reach the function as text, and
// every text counts as true in Python. This file decides what such a text means, and when to warn.

// pythonWords are the JSON values of Python's constants.
var pythonWords = map[string]string{"True": "true", "False": "false", "None": "null"}

// parseArgument is parseValue for a whole parameter, whose default may say what the text means. file
// is empty for a text from the command line. The warning and the error continue a message that starts
// with the name of the parameter.
func (s *paramSchema) parseArgument(text, file string) (value json.RawMessage, warning string, err error) {
	value, err = parseValue(s, text)
	broken := textfile.CheckJSON([]byte(text))
	switch {
	case broken == nil:
		return value, "", err
	case err != nil && looksLikeJSON(text) && file != "" && s.takesStructures():
		return nil, "", fmt.Errorf("cannot be read from %s: %w", file, broken)
	case err != nil || value[0] != '"' || s.hasChoice(text):
		return value, "", err
	case isJSONFile(file) && s.takesStructures() && !isText(s.Default):
		return nil, "", fmt.Errorf("cannot be read from %s: %w", file, broken)
	case looksLikeJSON(text) && s.takesStructures() && !isText(s.Default):
		return value, fmt.Sprintf("is passed as text: %v", broken), nil
	}
	if like := s.typeOfDefault(); like != nil {
		if typed, err := parseValue(like, text); err == nil {
			return typed, "", nil
		}
		warning = fmt.Sprintf("is passed as the text %s, although its default is %s", abbreviate(text), s.Default)
	}
	word := pythonWords[strings.TrimSpace(text)]
	if word == "" || file != "" {
		return value, warning, nil
	}
	if typed, err := parseValue(s, word); err != nil || string(typed) != word {
		return value, "", nil
	}
	if isText(s.Default) {
		return value, fmt.Sprintf("is the text %q, like its default; for Python's %[1]s, write %s", text, word), nil
	}
	if string(s.Default) != word {
		warning = fmt.Sprintf(`is Python's %s; for text, write '"%[1]s"'`, text)
	}
	return json.RawMessage(word), warning, nil
}

func isText(value json.RawMessage) bool { return len(value) > 0 && value[0] == '"' }

// hasChoice reports whether a text is one of the values that the schema lists.
func (s *paramSchema) hasChoice(text string) bool {
	return slices.ContainsFunc(s.alternatives(), func(m *paramSchema) bool {
		_, ok := parseEnum(m.Enum, text)
		return ok
	})
}

// isAny reports whether the schema accepts every value.
func (s *paramSchema) isAny() bool { return s.Type == "" && s.Enum == nil && s.AnyOf == nil }

// takesStructures reports whether the value can be a list or a dict.
func (s *paramSchema) takesStructures() bool {
	return slices.ContainsFunc(s.alternatives(), func(m *paramSchema) bool {
		return m.isAny() || m.Type == "array" || m.Type == "object"
	})
}

// typeOfDefault returns the type of a default that is a boolean or a number, if the parameter has no
// type itself. Otherwise, it returns nil.
func (s *paramSchema) typeOfDefault() *paramSchema {
	if !s.isAny() || len(s.Default) == 0 {
		return nil
	}
	switch rawjson.PythonType(s.Default) {
	case "bool":
		return &paramSchema{Type: "boolean"}
	case "int", "float":
		return &paramSchema{AnyOf: []*paramSchema{{Type: "integer"}, {Type: "number"}}}
	}
	return nil
}

// groupedDigits matches a whole number such as 1_000.
var groupedDigits = regexp.MustCompile(`^[+-]?[0-9]+(_[0-9]+)+$`)

// parseSpelling is parse for the spellings that JSON does not have.
func (s *paramSchema) parseSpelling(text string) (json.RawMessage, bool) {
	text = strings.TrimSpace(text)
	switch word := pythonWords[text]; {
	case s.Type == "boolean":
		on, err := forms.Bool(text)
		return strconv.AppendBool(nil, on), err == nil
	case s.Format == "date-time":
		at, ok := forms.Datetime(text)
		return rawjson.Quote(at), ok && isDatetime(rawjson.Quote(at))
	case s.Type == "integer" && groupedDigits.MatchString(text):
		return s.parse(strings.ReplaceAll(text, "_", ""))
	case word != "":
		value, ok := s.parse(word)
		return value, ok && string(value) == word
	}
	return nil, false
}

// uploadFiles uploads the file of each NAME=@FILE argument whose parameter takes a file. It returns the
// arguments with references to the uploaded files.
func uploadFiles(ctx context.Context, api *client.Client, schema *paramSchema, texts []string) ([]string, error) {
	texts = slices.Clone(texts)
	for i, text := range texts {
		name, value, _ := strings.Cut(text, "=")
		param := schema.param(name)
		path, named := strings.CutPrefix(value, "@")
		if !named || param == nil || !slices.ContainsFunc(param.alternatives(), (*paramSchema).isFile) {
			continue
		}
		ref, err := api.Upload(ctx, path)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", text, err)
		}
		texts[i] = name + "=" + string(ref)
	}
	return texts, nil
}

// isFile reports whether the schema describes a taskpacks.File.
func (s *paramSchema) isFile() bool { return s.Properties["$file"] != nil }
