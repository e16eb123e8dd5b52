package pep508

import (
	"regexp"
	"strings"
)

// Machine is what markers ask about.
type Machine struct {
	Variables map[string]string // such as python_version and extra
	// Matches reports whether a version satisfies a clause such as ">=3.9". It fails for other text.
	Matches func(version, clause string) (bool, error)
}

const maxTokens = 2000 // of a marker; limits the recursion

var markerToken = regexp.MustCompile(`"[^"]*"|'[^']*'|not\s+in\b|[\w.]+|[<>=!~]+|\S`)

// Applies evaluates a marker. The empty one always applies. ok is false if it is not understood.
func (m *Machine) Applies(marker string) (applies, ok bool) {
	e := &evaluation{Machine: m, tokens: markerToken.FindAllString(marker, maxTokens+1)}
	if len(e.tokens) == 0 || len(e.tokens) > maxTokens {
		return true, len(e.tokens) == 0
	}
	applies = e.or()
	return applies, !e.failed && len(e.tokens) == 0
}

type evaluation struct {
	*Machine
	tokens []string // those that are left
	failed bool
}

func (e *evaluation) next() (token string) {
	if len(e.tokens) > 0 {
		token, e.tokens = e.tokens[0], e.tokens[1:]
	}
	return token
}

func (e *evaluation) take(token string) bool {
	return len(e.tokens) > 0 && e.tokens[0] == token && e.next() != ""
}

func (e *evaluation) or() bool {
	result := e.and()
	for e.take("or") {
		result = e.and() || result
	}
	return result
}

func (e *evaluation) and() bool {
	result := e.comparison()
	for e.take("and") {
		result = e.comparison() && result
	}
	return result
}

func (e *evaluation) comparison() bool {
	if e.take("(") {
		result := e.or()
		e.failed = !e.take(")") || e.failed
		return result
	}
	first, operator, second := e.next(), e.next(), e.next()
	left, right := e.value(first), e.value(second)
	if first == "extra" || second == "extra" {
		left, right = Normalize(left), Normalize(right)
	}
	if operator == "in" || strings.HasPrefix(operator, "not") {
		return strings.Contains(right, left) == (operator == "in")
	}
	if matches, err := e.Matches(left, operator+right); err == nil {
		return matches
	}
	e.failed = e.failed || operator != "==" && operator != "!="
	return (left == right) == (operator == "==")
}

func (e *evaluation) value(token string) string {
	if len(token) >= 2 && (token[0] == '"' || token[0] == '\'') {
		return token[1 : len(token)-1]
	}
	value, ok := e.Variables[token]
	e.failed = e.failed || !ok
	return value
}
