package taskpacks

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxPatternType limits a task type that a pattern serves, in bytes. Callers choose these types.
const maxPatternType = 255

// IsPattern reports whether the name of the spec ends in ".*". Such a spec serves every task type
// that begins with the text before the star: "job.call.*" serves "job.call.simulate".
func (s *Spec) IsPattern() bool { return strings.HasSuffix(s.Name, ".*") }

// Find returns the entry of byName that serves a task type: the one with that name, or else the
// longest pattern that covers it. A pattern serves only types of at most 255 bytes that consist of
// printable characters other than spaces, * and /.
func Find[T any](byName map[string]T, taskType string) (entry T, ok bool) {
	if strings.HasSuffix(taskType, ".*") {
		return entry, false
	}
	if entry, ok = byName[taskType]; ok || !fitsPattern(taskType) {
		return entry, ok
	}
	for dot := len(taskType) - 2; dot > 0 && !ok; dot-- {
		if taskType[dot] == '.' {
			entry, ok = byName[taskType[:dot+1]+"*"]
		}
	}
	return entry, ok
}

func fitsPattern(taskType string) bool {
	invalid := func(r rune) bool { return r == '*' || r == '/' || r == ' ' || !unicode.IsPrint(r) }
	return len(taskType) <= maxPatternType && utf8.ValidString(taskType) && !strings.ContainsFunc(taskType, invalid)
}

// For returns the spec of one task type that s serves: s itself, or a copy of a pattern with the name
// of that type. It returns nil if s is nil.
func (s *Spec) For(taskType string) *Spec {
	if s == nil || s.Name == taskType {
		return s
	}
	one := *s
	one.Name = taskType
	return &one
}

// NeedsLevel3 reports whether nodes below cluster level 3 would misread the spec. They would not even
// check the permission for RunsCode.
func (s *Spec) NeedsLevel3() bool { return s.RunsCode || s.IsPattern() || s.hasServiceOptions() }

// CallSpec returns the spec with which every release of a Python pack serves calls of its own functions,
// without listing it. A task uses it to spread work over the cluster, because its token cannot send a script.
// The worker checks the arguments.
func CallSpec(pack string) *Spec {
	return &Spec{
		Name: pack + ".call.*", RunsCode: true,
		Params: []Param{{Name: "kwargs", Type: Type{Kind: KindDict}, Variadic: VariadicKwargs}},
	}
}
