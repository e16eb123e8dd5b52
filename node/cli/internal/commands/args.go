package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/textfile"
)

// ParseArgs turns NAME=VALUE arguments into JSON values that match the schema of a task's args. It
// leaves out parameters with a default, because the cluster adds them.
func ParseArgs(
	task string, schema *paramSchema, texts []string, stdin io.Reader, warn func(string),
) (map[string]json.RawMessage, error) {
	declared := schema.Properties
	args := map[string]json.RawMessage{}
	fromStdin := ""
	for _, text := range texts {
		if text == "-" || strings.HasPrefix(text, "@") {
			if text == "-" && fromStdin != "" {
				return nil, console.Usagef("-: standard input is already read for %s", fromStdin)
			}
			if text == "-" {
				fromStdin = "all arguments"
			}
			if err := readObject(task, schema, text, stdin, args); err != nil {
				return nil, err
			}
			continue
		}
		name, value, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, console.Usagef("%q is not NAME=VALUE, such as x=1", text)
		}
		param := schema.param(name)
		if param == nil {
			return nil, console.Usagef("%s has no parameter %q; it has %s", task, name, parameterList(declared))
		}
		if _, twice := args[name]; twice {
			return nil, console.Usagef("%s is given twice", name)
		}
		if value == "-" {
			if fromStdin != "" {
				return nil, console.Usagef("%s=-: standard input is already read for %s", name, fromStdin)
			}
			fromStdin = name
		}
		value, file, err := fetchValue(value, stdin)
		if err != nil {
			return nil, console.Usagef("%s: %w", name, err)
		}
		var warning string
		if args[name], warning, err = param.parseArgument(value, file); err != nil {
			return nil, console.Usagef("%s of %s %w", name, task, err)
		}
		if warning != "" {
			warn(name + " " + warning)
		}
	}
	var missing, examples []string
	for _, name := range schema.Required {
		if args[name] == nil {
			missing, examples = append(missing, name), append(examples, name+"=...")
		}
	}
	if missing != nil {
		return nil, console.Usagef("%s needs %s; add %s", task, strings.Join(missing, " and "), strings.Join(examples, " "))
	}
	return args, nil
}

// readObject adds the fields of a JSON object to args. It reads the object from a file (@FILE) or
// standard input (-).
func readObject(
	task string, schema *paramSchema, from string, stdin io.Reader, args map[string]json.RawMessage,
) error {
	text, file, err := fetchValue(from, stdin)
	if err != nil {
		return console.Usagef("read the arguments: %w", err)
	}
	if err := textfile.CheckJSON([]byte(text)); err != nil && (looksLikeJSON(text) || isJSONFile(file)) {
		return console.Usagef("%s: %w", cmp.Or(file, from), err)
	}
	var object map[string]json.RawMessage
	if err := json.Unmarshal([]byte(text), &object); err != nil || object == nil {
		return console.Usagef(`%s: %s is not a JSON object with args, such as {"x": 1}`, from, abbreviate(text))
	}
	for name, value := range object {
		if schema.param(name) == nil {
			return console.Usagef("%s: %s has no parameter %q; it has %s", from, task, name, parameterList(schema.Properties))
		}
		if _, twice := args[name]; twice {
			return console.Usagef("%s is given twice", name)
		}
		args[name] = value
	}
	return nil
}

// fetchValue resolves @FILE, @@TEXT and -. It removes one newline from the end of what it reads. file
// names the source for messages; it is empty for a text from the command line.
func fetchValue(value string, stdin io.Reader) (text, file string, err error) {
	var data []byte
	switch {
	case !utf8.ValidString(value) && (value[0] != '@' || value[1] == '@'):
		return "", "", errors.New("the text is not valid UTF-8; check the encoding of your terminal or script")
	case value == "-":
		file = nameOfText(value)
		data, err = readText(value, stdin)
	case strings.HasPrefix(value, "@@"):
		return value[1:], "", nil
	case strings.HasPrefix(value, "@"):
		file = value[1:]
		data, err = textfile.Read(file)
	default:
		return value, "", nil
	}
	return withoutLineEnd(string(data)), file, err
}

// paramSchema is the part of a parameter's JSON Schema that parseValue needs. An empty schema
// accepts any value.
type paramSchema struct {
	Type   string            `json:"type"`
	Format string            `json:"format"`
	Enum   []json.RawMessage `json:"enum"`
	AnyOf  []*paramSchema    `json:"anyOf"`

	Default json.RawMessage `json:"default"`

	Items      *paramSchema            `json:"items"`
	Properties map[string]*paramSchema `json:"properties"`
	Required   []string                `json:"required"`
	Others     json.RawMessage         `json:"additionalProperties"` // false, or the schema for **kwargs
}

// param returns the schema of an argument, or nil if the task does not take it.
func (s *paramSchema) param(name string) *paramSchema {
	if declared := s.Properties[name]; declared != nil {
		return declared
	}
	var others *paramSchema
	if json.Unmarshal(s.Others, &others) != nil {
		return nil
	}
	return others
}

// DecodeSchema decodes the schema of a task's args.
func DecodeSchema(args json.RawMessage) (*paramSchema, error) {
	s := &paramSchema{}
	if err := json.Unmarshal(args, s); err != nil {
		return nil, fmt.Errorf("decode the parameters of a task: %w", err)
	}
	return s, nil
}

// parseValue turns a text into a JSON value that matches a schema. Numbers keep all their digits.
func parseValue(s *paramSchema, text string) (json.RawMessage, error) {
	alternatives := s.alternatives()
	for _, m := range alternatives {
		if raw, ok := m.parse(text); ok {
			return raw, nil
		}
	}
	for _, m := range alternatives { // only now, so that 1 is a number for "bool | int"
		if raw, ok := m.parseSpelling(text); ok {
			return raw, nil
		}
	}
	var phrases []string
	for _, m := range alternatives {
		phrases = append(phrases, m.describe())
	}
	return nil, fmt.Errorf("must be %s, got %s", strings.Join(phrases, " or "), abbreviate(text))
}

// alternatives returns the schemas that a value can match, in the order in which parseValue tries
// them. Strings come last, because every text is a valid string.
func (s *paramSchema) alternatives() []*paramSchema {
	if len(s.AnyOf) == 0 {
		return []*paramSchema{s}
	}
	var all []*paramSchema
	for _, m := range s.AnyOf {
		all = append(all, m.alternatives()...)
	}
	slices.SortStableFunc(all, func(a, b *paramSchema) int { return a.rank() - b.rank() })
	return all
}

func (s *paramSchema) rank() int {
	if s.Type == "string" && s.Format == "" {
		return 2
	}
	if s.Type == "" && s.Enum == nil {
		return 1
	}
	return 0
}

func (s *paramSchema) parse(text string) (json.RawMessage, bool) {
	trimmed := strings.TrimSpace(text)
	if s.Enum != nil {
		return parseEnum(s.Enum, text)
	}
	switch s.Type {
	case "null":
		return json.RawMessage("null"), trimmed == "null"
	case "boolean":
		return json.RawMessage(trimmed), trimmed == "true" || trimmed == "false"
	case "integer":
		n, ok := new(big.Int).SetString(trimmed, 10)
		if !ok {
			return nil, false
		}
		return json.RawMessage(n.String()), true
	case "number":
		return parseFloat(trimmed)
	case "array":
		return json.RawMessage(trimmed), strings.HasPrefix(trimmed, "[") && json.Valid([]byte(trimmed))
	case "object":
		return json.RawMessage(trimmed), strings.HasPrefix(trimmed, "{") && json.Valid([]byte(trimmed))
	case "string":
		raw, err := parseText(text)
		return raw, err == nil && (s.Format != "date-time" || isDatetime(raw))
	}
	if json.Valid([]byte(trimmed)) {
		return json.RawMessage(trimmed), true
	}
	raw, err := parseText(text)
	return raw, err == nil
}

// parseEnum returns the value whose JSON is text, or else the string that is text without quotes.
func parseEnum(values []json.RawMessage, text string) (json.RawMessage, bool) {
	for _, v := range values {
		if string(v) == strings.TrimSpace(text) {
			return v, true
		}
	}
	for _, v := range values {
		var word string
		if v[0] == '"' && json.Unmarshal(v, &word) == nil && word == text {
			return v, true
		}
	}
	return nil, false
}

// parseText returns text as a JSON string. It does not change a text that already is one.
func parseText(text string) (json.RawMessage, error) {
	if trimmed := strings.TrimSpace(text); strings.HasPrefix(trimmed, `"`) && json.Valid([]byte(trimmed)) {
		return json.RawMessage(trimmed), nil
	}
	return json.Marshal(text)
}

// isDatetime uses the same check as the cluster. time.Parse accepts other formats.
func isDatetime(value json.RawMessage) bool {
	s := taskpacks.Spec{Params: []taskpacks.Param{{Name: "at", Type: taskpacks.Type{Kind: taskpacks.KindDatetime}}}}
	return s.Check(slices.Concat([]byte(`{"at":`), value, []byte("}"))) == nil
}

// parseFloat returns a number exactly as written, so that no digits are lost. It converts only
// numbers that are not valid JSON, such as .5 or +1.
func parseFloat(text string) (json.RawMessage, bool) {
	f, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return nil, false
	}
	if json.Valid([]byte(text)) {
		return json.RawMessage(text), true
	}
	raw, err := json.Marshal(f) // an error for inf and nan
	return raw, err == nil
}

// describe returns the expected type of a value, with an example, for error messages.
func (s *paramSchema) describe() string {
	switch {
	case s.Enum != nil:
		var values []string
		for _, v := range s.Enum {
			values = append(values, string(v))
		}
		return "one of " + strings.Join(values, ", ")
	case s.Format == "date-time":
		return "a datetime (such as 2006-01-02T15:04:05Z)"
	case s.isFile():
		return "a file (such as @data.csv)"
	}
	like := s.example(0)
	switch s.Type {
	case "null":
		return like
	case "boolean":
		return "a bool (true or false)"
	case "integer":
		return "an int (such as " + like + ")"
	case "number":
		return "a float (such as " + like + ")"
	case "array":
		return "a list (JSON such as " + like + ")"
	case "object":
		return "a dict (JSON such as " + like + ")"
	}
	return "a string"
}

// example returns a JSON value that matches the schema.
func (s *paramSchema) example(depth int) string {
	switch {
	case len(s.Enum) > 0:
		return string(s.Enum[0])
	case len(s.AnyOf) > 0:
		return s.AnyOf[0].example(depth)
	case s.Format == "date-time":
		return `"2006-01-02T15:04:05Z"`
	}
	switch s.Type {
	case "null":
		return "null"
	case "boolean":
		return "true"
	case "integer":
		return "3"
	case "number":
		return "1.5"
	case "array":
		if s.Items == nil || depth > 3 {
			return "[1, 2]"
		}
		return "[" + s.Items.example(depth+1) + "]"
	case "object":
		if s.Properties == nil || depth > 3 {
			return `{"a": 1}`
		}
		var fields []string
		for _, name := range s.Required {
			if field := s.Properties[name]; field != nil {
				fields = append(fields, strconv.Quote(name)+": "+field.example(depth+1))
			}
		}
		return "{" + strings.Join(fields, ", ") + "}"
	}
	return `"text"`
}

// parameterList lists the names of parameters for an error message.
func parameterList(declared map[string]*paramSchema) string {
	if len(declared) == 0 {
		return "none"
	}
	return strings.Join(slices.Sorted(maps.Keys(declared)), ", ")
}

// abbreviate returns the beginning of a text in quotes.
func abbreviate(text string) string {
	if len(text) > 40 {
		return strconv.Quote(text[:37] + "...")
	}
	return strconv.Quote(text)
}

// A parameter without a type takes any text. So a typing mistake can reach the function as text, and
// every text counts as true in Python. This section decides what such a text means, and when to warn.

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
