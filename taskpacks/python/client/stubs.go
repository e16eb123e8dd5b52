package client

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

const (
	// stubsFile describes the installed tasks to editors and type checkers.
	stubsFile = folder + "/_tasks.pyi"
	// noTasks is the end of this file in the repository.
	noTasks = "class Tasks: ...\n"
)

// Stubs returns the contents of pytasks/_tasks.pyi for these task types, which must be sorted by name. It leaves
// out tasks whose names Python cannot write. Programs can still call them as cluster["a.b.c"].
func Stubs(specs []*taskpacks.Spec) []byte {
	w := &stubs{taken: map[string]bool{}}
	specs = slices.DeleteFunc(slices.Clone(specs), func(s *taskpacks.Spec) bool {
		return slices.ContainsFunc(strings.Split(s.Name, "."), notIdentifier)
	})
	w.class("Tasks", "", w.attributes(specs, 0))
	text := append(bytes.TrimSuffix(Files()[stubsFile], []byte(noTasks)), bytes.TrimSpace(w.text.Bytes())...)
	return append(text, '\n')
}

// stubs writes classes. Each class comes after those that it mentions.
type stubs struct {
	text  bytes.Buffer
	taken map[string]bool // the names of classes
}

// attributes writes a class for each pack, module and task, and returns the attributes that lead to
// them. The names of the specs are equal up to the part with this index.
func (w *stubs) attributes(specs []*taskpacks.Spec, part int) string {
	lines := ""
	for len(specs) > 0 {
		path := strings.Split(specs[0].Name, ".")[:part+1]
		prefix := strings.Join(path, ".")
		n := 1
		for n < len(specs) && strings.HasPrefix(specs[n].Name, prefix+".") {
			n++
		}
		class := ""
		if first := specs[0]; n == 1 && first.Name == prefix {
			class = w.task(first)
		} else {
			inner := specs[:n]
			if first.Name == prefix { // the client does not find a task with the name of a module, either
				inner = inner[1:]
			}
			class = w.name("Pack_" + strings.Join(path, "_"))
			w.class(class, "", w.attributes(inner, part+1))
		}
		lines += "    " + path[part] + ": " + class + "\n"
		specs = specs[n:]
	}
	return lines
}

// name returns a name for a class that no other class has.
func (w *stubs) name(name string) string {
	for w.taken[name] {
		name += "_"
	}
	w.taken[name] = true
	return name
}

// class writes a class. Its body must be indented.
func (w *stubs) class(name, base, body string) {
	fmt.Fprintf(&w.text, "class %s%s:\n%s\n", name, base, cmp.Or(body, "    ...\n"))
}

// task writes the class of a task and returns its name.
func (w *stubs) task(s *taskpacks.Spec) string {
	path := strings.ReplaceAll(s.Name, ".", "_")
	result := "Any"
	if s.Returns != nil && (!s.Exact || isJSON(s.Returns)) { // Returns describes what REST callers get
		result = w.typeText(s.Returns, "Result_"+path, false)
	}
	params, steps := w.params(s.Params, "Args_"+path)
	doc, end := "", " ...\n"
	if s.Doc != "" {
		doc = "    " + strconv.Quote(s.Doc) + "\n"
		end = "\n    " + doc
	}
	name := w.name("Task_" + path)
	w.class(name, "(Remote["+result+"])", doc+
		"    def remote("+params+") -> "+result+":"+end+
		"    def submit("+steps+") -> Future["+result+"]:"+end)
	return name
}

// params returns the parameters of a task, and those of its method submit: in a workflow, that also takes the results of
// other steps. Names like __x have a special meaning in stubs.
func (w *stubs) params(params []taskpacks.Param, class string) (text, steps string) {
	optional, mixed, hasRest := false, false, false
	for i := range params {
		p := &params[i]
		if notIdentifier(p.Name) || p.Name == "self" || strings.HasPrefix(p.Name, "__") {
			return "self, **args: Any", "self, **args: Any"
		}
		name, end, t := p.Name, "", &p.Type
		switch {
		case p.Variadic != "":
			if name = "*" + name; p.Variadic == taskpacks.VariadicKwargs {
				name = "*" + name
			}
			t = cmp.Or(t.Of, &taskpacks.Type{Kind: taskpacks.KindAny})
			hasRest = hasRest || p.Variadic == taskpacks.VariadicArgs
		case !p.Required:
			end = " = " + defaultText(p.Default)
		}
		kind := w.typeText(t, class+"_"+p.Name, true)
		if hasOtherClass(t) && t.Kind != taskpacks.KindObject && t.Kind != taskpacks.KindAny {
			kind = "Union[" + kind + ", Any]"
		}
		text += ", " + name + ": " + kind + end
		if kind != "Any" {
			kind = "Union[" + kind + ", Later]"
		}
		steps += ", " + name + ": " + kind + end
		mixed = mixed || optional && p.Required && !hasRest
		optional = optional || !p.Required
	}
	if mixed && !hasRest { // Python wants required parameters first, unless callers must use their names
		text, steps = ", *"+text, ", *"+steps
	}
	return "self" + text, "self" + steps
}

// jsonNames matches the annotations whose values are the same in Python and in JSON.
var jsonNames = regexp.MustCompile(`^(typing\.|Literal\[.*?\]|<class |[^\pL_]|` +
	`\b(Any|Dict|File|List|None|NoneType|Optional|Union|bool|dict|float|int|list|pytasks|str)\b)*$`)

// hasOtherClass reports whether a Python annotation names a class that JSON lacks, such as Decimal. The stubs
// cannot import it, so they accept any value.
func hasOtherClass(t *taskpacks.Type) bool { return !jsonNames.MatchString(t.Text) }

// isJSON reports whether the exact values of a type are those that JSON has.
func isJSON(t *taskpacks.Type) bool { return t.Kind != taskpacks.KindObject && !hasOtherClass(t) }

// defaultText returns a default in Python's notation, or "..." if it is long or unknown.
func defaultText(value json.RawMessage) string {
	const maxDefault = 40
	if len(value) == 0 || len(value) > maxDefault || value[0] == '{' || value[0] == '[' {
		return "..."
	}
	return rawjson.PythonLiteral(value, strconv.Quote)
}

// typeText returns the annotation for a type. Objects get a class with this name. An argument can be
// anything that the client converts to the right JSON, but a result is what the client reads from it.
func (w *stubs) typeText(t *taskpacks.Type, class string, argument bool) string {
	of := func() string {
		if t.Of == nil {
			return "Any"
		}
		return w.typeText(t.Of, class, argument)
	}
	switch t.Kind {
	case taskpacks.KindInt, taskpacks.KindFloat, taskpacks.KindStr, taskpacks.KindBool:
		return string(t.Kind)
	case taskpacks.KindNull:
		return "None"
	case taskpacks.KindDatetime:
		if argument {
			return "Union[str, datetime.date]" // a datetime is a date
		}
		return "str"
	case taskpacks.KindFile:
		return "File"
	case taskpacks.KindList:
		if argument {
			return "Iterable[" + of() + "]"
		}
		return "List[" + of() + "]"
	case taskpacks.KindDict:
		if argument {
			return "Mapping[str, " + of() + "]"
		}
		return "Dict[str, " + of() + "]"
	case taskpacks.KindOptional:
		return "Optional[" + of() + "]"
	case taskpacks.KindUnion:
		var members []string
		for i := range t.AnyOf {
			members = append(members, w.typeText(&t.AnyOf[i], class, argument))
		}
		return "Union[" + strings.Join(members, ", ") + "]"
	case taskpacks.KindLiteral:
		return literals(t.Values)
	case taskpacks.KindObject:
		name := w.object(t.Fields, class, argument)
		if argument { // a dataclass fits as well
			return "Union[" + name + ", Any]"
		}
		return name
	}
	return "Any"
}

// literals returns the annotation for some values. Python has no Literal for floats.
func literals(values []json.RawMessage) string {
	var texts []string
	for _, value := range values {
		if isNumber := value[0] == '-' || value[0] <= '9' && value[0] != '"'; isNumber && bytes.ContainsAny(value, ".eE") {
			return "Any"
		}
		texts = append(texts, rawjson.PythonLiteral(value, strconv.Quote))
	}
	if texts == nil {
		return "Any"
	}
	return "Literal[" + strings.Join(texts, ", ") + "]"
}

// object writes a TypedDict and returns its name. The fields can have any names.
func (w *stubs) object(fields []taskpacks.Param, class string, argument bool) string {
	var texts []string
	for i := range fields {
		f := &fields[i]
		texts = append(texts, strconv.Quote(f.Name)+": "+w.typeText(&f.Type, class+"_"+f.Name, argument))
	}
	class = w.name(strings.Map(func(r rune) rune {
		if isLetter(r) || unicode.IsDigit(r) {
			return r
		}
		return '_'
	}, class))
	fmt.Fprintf(&w.text, "%s = TypedDict(%[1]q, {%s})\n\n", class, strings.Join(texts, ", "))
	return class
}

func isLetter(r rune) bool { return r == '_' || unicode.IsLetter(r) }

// notIdentifier reports whether Python code cannot use a name.
func notIdentifier(name string) bool {
	for i, r := range name {
		if !isLetter(r) && (i == 0 || !unicode.IsDigit(r)) {
			return true
		}
	}
	return name == "" || slices.Contains(keywords, name)
}

var keywords = strings.Fields(`False None True and as assert async await break class continue def del elif else except
	finally for from global if import in is lambda nonlocal not or pass raise return try while with yield`)
