package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"pytasks/node/internal/yamlfile"
	"pytasks/taskpacks/typo"
)

// This file reads the options whose value is a list of maps: Pools and Issuers.

// publicList returns the value of such an option for Write.
func publicList(text string) any {
	if list, err := yamlfile.Parse([]byte(text)); err == nil && list != nil {
		return list
	}
	return []string{}
}

// listInFile returns the value of such an option as text, or an error and its line.
func listInFile[T any](list *yaml.Node, parse func(*yaml.Node) (T, int, error)) (values []string, line int, err error) {
	if _, line, err = parse(list); err != nil {
		return nil, line, err
	}
	text, err := yaml.Marshal(list)
	return []string{string(text)}, list.Line, err
}

// isListOfMaps reports whether a value is null, or a list of up to most maps.
func isListOfMaps(list *yaml.Node, most int) bool {
	isOther := func(n *yaml.Node) bool { return n.Kind != yaml.MappingNode }
	return list.Tag == "!!null" ||
		list.Kind == yaml.SequenceNode && len(list.Content) <= most && !slices.ContainsFunc(list.Content, isOther)
}

// setFields reads a map into fields, which has a pointer for each key. what names the map in errors.
func setFields(what string, item *yaml.Node, fields map[string]any) (line int, err error) {
	seen := map[string]bool{}
	for pair := range slices.Chunk(item.Content, 2) {
		key := strings.ReplaceAll(pair[0].Value, "_", "-")
		switch {
		case seen[key]:
			err = fmt.Errorf("%q is set twice; keep one of the two", key)
		case fields[key] == nil:
			err = fmt.Errorf("%s has no key %q%s", what, key, typo.Hint(key, slices.Sorted(maps.Keys(fields))))
		default:
			seen[key], err = true, setField(key, fields[key], pair[1])
		}
		if err != nil {
			return pair[0].Line, err
		}
	}
	return 0, nil
}

// command is a program and its arguments. A single text is a line for the shell.
type command []string

// setField sets a field of a type that options have, a command, or a yaml.Node that the caller reads itself.
func setField(key string, field any, value *yaml.Node) error {
	if nested, ok := field.(*yaml.Node); ok {
		*nested = *value
		return nil
	}
	texts, err := yamlValues(value)
	_, isList := field.(*[]string)
	argv, isCommand := field.(*command)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", key, err)
	case value.Kind == yaml.AliasNode:
		return fmt.Errorf("%s: write the value itself instead of an alias", key)
	case isCommand:
		if len(texts) == 0 || strings.TrimSpace(texts[0]) == "" {
			return fmt.Errorf("%s is empty; write a line for the shell, or a list of a program and its arguments", key)
		}
		if *argv = texts; value.Kind == yaml.ScalarNode {
			*argv = command{"/bin/sh", "-c", texts[0]}
		}
		return nil
	case !isList && value.Kind != yaml.ScalarNode:
		return fmt.Errorf("%s: write a single value", key)
	}
	to := &setting{ptr: field}
	for _, text := range texts {
		if err := to.Set(text); err != nil {
			return fmt.Errorf("%s: %q %w", key, text, err)
		}
	}
	return nil
}
