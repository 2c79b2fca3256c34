// Package flagvalue has the rules for flags that the CLI shares with package staveflag.
package flagvalue

import (
	"fmt"
	"strings"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/bytesize"
)

// VariablePrefix starts the name of each environment variable.
const VariablePrefix = "STAVE_"

// EnvVar returns the name of the environment variable for a flag.
func EnvVar(flag string) string {
	return VariablePrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// ExpectedError reports an invalid value. The string describes the valid ones.
type ExpectedError string

func (e ExpectedError) Error() string { return "expected " + string(e) }

// The descriptions of common types.
const (
	ErrDuration ExpectedError = "a duration such as 10s, 1m30s or 500ms"
	ErrBool     ExpectedError = "true or false"
)

// ParseSize parses a number of bytes, which may have a unit.
func ParseSize[T int | int64 | uint64](text string) (T, error) {
	if text == "0" { // it usually selects a default
		return 0, nil
	}

	bytes, err := bytesize.Parse(text)
	if err != nil || int64(T(bytes)) != bytes {
		return 0, ExpectedError("a whole number of bytes below 2^63, with an optional unit, such as 512MiB or 2GB")
	}
	return T(bytes), nil
}

// CheckHome rejects a path that only a shell would expand. The program would create a directory named ~.
func CheckHome(flag, value string) error {
	if value == "~" || strings.HasPrefix(value, "~/") || strings.HasPrefix(value, `~\`) {
		return fmt.Errorf("--%s is %q, but ~ is not expanded here; use an absolute path", flag, value)
	}
	return nil
}

// Certs has the flags that specify the TLS files of a client or server.
type Certs struct {
	Dir   string
	Files certs.Files // a path that is set here overrides the default file in Dir
}

// Define calls define for each flag.
func (f *Certs) Define(define func(target *string, name, usage string)) {
	define(&f.Dir, "certs-dir",
		"directory containing ca.crt, tls.crt and tls.key, as created by 'stave cert' (env STAVE_CERTS_DIR)")
	define(&f.Files.CA, "tls-ca", "path to the trusted CA bundle; defaults to ca.crt in --certs-dir (env STAVE_TLS_CA)")
	define(&f.Files.Cert, "tls-cert",
		"path to the TLS certificate; defaults to tls.crt in --certs-dir (env STAVE_TLS_CERT)")
	define(&f.Files.Key, "tls-key", "path to the TLS private key; defaults to tls.key in --certs-dir (env STAVE_TLS_KEY)")
}

// Locate returns the files that the flags specify, or false if no flag is set.
func (f *Certs) Locate() (certs.Files, bool, error) {
	if *f == (Certs{}) {
		return certs.Files{}, false, nil
	}

	out := certs.InDir(f.Dir)
	for _, file := range []struct {
		flag  string
		given string
		path  *string
	}{
		{flag: "--tls-ca", given: f.Files.CA, path: &out.CA},
		{flag: "--tls-cert", given: f.Files.Cert, path: &out.Cert},
		{flag: "--tls-key", given: f.Files.Key, path: &out.Key},
	} {
		if file.given != "" {
			*file.path = file.given
		} else if f.Dir == "" {
			return out, false, fmt.Errorf("either %s or --certs-dir must be set", file.flag)
		}
	}
	return out, true, nil
}
