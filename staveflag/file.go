package staveflag

import (
	"errors"
	"flag"
	"fmt"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/stavedb/stave/internal/base/textfile"
	"github.com/stavedb/stave/internal/flagvalue"
)

// configFlag is the flag that specifies the configuration file. It cannot be set in that file.
const configFlag = "config"

// Fill sets each flag that is not on the command line from its environment variable, or else from the configuration
// file. lookupEnv may be nil. Its error is a *UsageError.
//
// Run calls Fill unless the program has done so, which lets the program derive some flags from others.
func (f *Flags) Fill(lookupEnv func(name string) (string, bool)) error {
	if f.isFilled {
		return nil
	}
	f.isFilled = true

	envErr := f.fillFromVariables(lookupEnv)
	errs := []error{envErr, f.fillFromFile()}
	f.set.Visit(func(flag *flag.Flag) { errs = append(errs, flagvalue.CheckHome(flag.Name, flag.Value.String())) })
	return usageError(errs...)
}

func (f *Flags) fillFromVariables(lookupEnv func(name string) (string, bool)) error {
	if lookupEnv == nil {
		return nil
	}

	var errs []error
	isSet := f.setFlags()
	f.set.VisitAll(func(flag *flag.Flag) {
		variable := flagvalue.EnvVar(flag.Name)
		value, exists := lookupEnv(variable)
		if !exists || isSet[flag.Name] {
			return
		}
		if err := f.setFlag(flag.Name, value); err != nil {
			errs = append(errs, fmt.Errorf("environment variable %s: %w", variable, err))
		}
	})
	return errors.Join(errs...)
}

func (f *Flags) fillFromFile() error {
	if f.file == "" {
		return nil
	}
	file, err := readConfig(f.file)
	if err != nil {
		return err
	}

	var errs []error
	isSet := f.setFlags()
	for _, name := range file.order {
		entry := file.entries[name]
		switch {
		case f.set.Lookup(name) == nil, name == configFlag:
			errs = append(errs, fmt.Errorf("%s: unknown key %q", file.position(name), entry.spelling))
		case !isSet[name]:
			if err := f.setEntry(name, entry); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", file.position(name), err))
			}
		}
	}
	return errors.Join(errs...)
}

func (f *Flags) setEntry(name string, entry configEntry) error {
	if l, isList := f.set.Lookup(name).Value.(list); isList && entry.items != nil { // Set would split them at commas
		*l.target = entry.items
		return f.setFlag(name, "")
	}
	return f.setFlag(name, entry.value)
}

func (f *Flags) setFlag(name, value string) error {
	if err := f.set.Set(name, value); err != nil {
		return fmt.Errorf("invalid --%s %q: %w", name, value, err)
	}
	return nil
}

// configFile holds the entries of a configuration file, keyed by flag name.
type configFile struct {
	path    string
	entries map[string]configEntry
	order   []string
}

type configEntry struct {
	spelling string // the key as the file has it
	value    string
	items    []string // the elements, if the value is an array
	line     int
}

func (c configFile) position(key string) string {
	return fmt.Sprintf("%s:%d", c.path, c.entries[key].line)
}

// readConfig parses a flat TOML file.
func readConfig(path string) (configFile, error) {
	data, err := textfile.Read(path)
	if err != nil {
		return configFile{}, fmt.Errorf("read configuration file: %w", err)
	}

	if n := maxDepthOf(string(data)); n > maxConfigDepth {
		return configFile{}, fmt.Errorf("%s: the file has %d dots and opening brackets, above the limit of %d",
			path, n, maxConfigDepth)
	}

	var values map[string]any
	meta, err := toml.Decode(string(data), &values)
	var parse toml.ParseError
	switch {
	case errors.As(err, &parse):
		return configFile{}, fmt.Errorf("%s:%d: %s", path, parse.Position.Line, parse.Message)
	case err != nil:
		return configFile{}, fmt.Errorf("%s: %w", path, err)
	}

	c := configFile{path: path, entries: map[string]configEntry{}}
	lines := keyLines(string(data))
	for _, key := range meta.Keys() {
		if len(key) > 1 { // the entry is a TOML table, or a dotted key that implies one
			return c, fmt.Errorf("%s:%d: %s: tables are not supported; use one top-level key per flag", path, lines[key[0]],
				key[0])
		}

		e := configEntry{spelling: key[0], line: lines[key[0]]}
		name := strings.ReplaceAll(key[0], "_", "-")
		if old, ok := c.entries[name]; ok {
			return c, fmt.Errorf("%s:%d: %q is already set on line %d", path, e.line, e.spelling, old.line)
		}

		e.value, err = tomlText(values[key[0]])
		if err != nil {
			return c, fmt.Errorf("%s:%d: %s: %w", path, e.line, e.spelling, err)
		}
		if list, ok := values[key[0]].([]any); ok {
			e.items = make([]string, len(list))
			for i, item := range list {
				e.items[i] = fmt.Sprint(item)
			}
		}

		c.entries[name] = e
		c.order = append(c.order, name)
	}
	return c, nil
}

// maxConfigDepth limits what the TOML parser is given, because its memory grows with the square of a key's depth.
const maxConfigDepth = 2048

// maxDepthOf returns an upper bound on the depth of a TOML document.
func maxDepthOf(text string) int {
	return strings.Count(text, ".") + strings.Count(text, "[") + strings.Count(text, "{")
}

// tomlText converts a TOML value to the string form that its flag accepts.
func tomlText(v any) (string, error) {
	switch v := v.(type) {
	case string:
		return v, nil
	case bool:
		return strconv.FormatBool(v), nil
	case int64:
		return strconv.FormatInt(v, 10), nil
	case []any:
		parts := make([]string, len(v))
		for i, e := range v {
			s, ok := e.(string)
			if !ok {
				return "", fmt.Errorf("list elements must be strings")
			}
			parts[i] = s
		}
		return strings.Join(parts, ","), nil
	case map[string]any:
		return "", fmt.Errorf("tables are not supported; use one top-level key per flag")
	default:
		return "", fmt.Errorf("value must be a string, an integer, a boolean or a list of strings")
	}
}

// keyLines returns the line of every top-level key or table in a valid document.
func keyLines(text string) map[string]int {
	out := map[string]int{}
	for i, line := range strings.Split(text, "\n") {
		name, _, _ := strings.Cut(strings.TrimLeft(strings.TrimSpace(line), "["), "=")
		name, _, _ = strings.Cut(name, "]")
		name, _, _ = strings.Cut(name, ".")
		name = strings.Trim(strings.TrimSpace(name), `"'`)
		isKey := name != "" && name[0] != '#'
		if _, seen := out[name]; isKey && !seen {
			out[name] = i + 1
		}
	}
	return out
}
