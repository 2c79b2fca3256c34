// Package staveflag gives a program that embeds Stave the flags, environment variables and configuration file of
// 'stave server', so that the runbooks apply to it unchanged:
//
//	flags := staveflag.Define(flag.CommandLine)
//	flags.DefineTablet()
//	flag.Parse()
//	err := flags.Run(ctx, staveflag.Process{Environ: os.Environ()}, func(ctx context.Context, cfg machine.Config) error {
//		... // machine.Start(ctx, cfg, newStore), or stave.Start(ctx, cfg.Node)
//	})
//
// The flag --data-dir is also the variable STAVE_DATA_DIR, and the key data_dir of the TOML file that --config names.
// That is also the order of precedence. The program's own flags in the same set can be given in the same three ways.
// docs/reference/configuration.md lists the settings.
//
// This package is stable.
package staveflag

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/pprof"
	"os"
	"strings"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/flagvalue"
	"github.com/stavedb/stave/machine"
)

// Flags holds the settings of one process. It is not safe for concurrent use.
type Flags struct {
	set       *flag.FlagSet
	topics    []Topic
	names     configerr.Names
	hasTablet bool
	isFilled  bool

	// cfg has the settings that need no conversion.
	cfg                 machine.Config
	file                string
	cluster             []string
	certs               flagvalue.Certs
	zookeeperCerts      certs.Files
	backup              backupFlags
	auditLog            string
	logLevel, logFormat string
	pprof               bool
}

// Topic is a group of flags, for a program's help.
type Topic struct {
	Title string
	// Flags has the names, without dashes.
	Flags []string
}

// Process is what a program supplies besides its arguments. The zero value reads no variables, and has no S3.
type Process struct {
	// Environ is usually os.Environ(). A variable that looks like a misspelled setting is an error.
	Environ []string
	// OpenS3 opens an s3:// URL of --backup-to, usually with s3backup.Open.
	OpenS3 func(url string) (stave.BackupStore, error)
	// Stderr receives the log, and Stdout the audit log "-". They default to those of package os.
	Stdout, Stderr io.Writer
}

func (p Process) lookupEnv(name string) (string, bool) {
	for _, entry := range p.Environ {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value, true
		}
	}
	return "", false
}

// UsageError reports all invalid settings in one line. A program usually exits with status 2.
type UsageError struct{ Message string }

func (e *UsageError) Error() string { return e.Message }

// usageError returns nil if all errors are nil.
func usageError(errs ...error) error {
	err := errors.Join(errs...)
	if err == nil {
		return nil
	}
	return &UsageError{Message: strings.ReplaceAll(err.Error(), "\n", "; ")}
}

// Define adds the flags of a node to a set. Parse the set before calling Run.
func Define(set *flag.FlagSet) *Flags {
	f := &Flags{
		set:       set,
		logLevel:  "info",
		logFormat: "text",
		backup:    backupFlags{interval: defaultBackupInterval, retention: defaultBackupRetention},
		names: configerr.Names{
			"TLS":            "--certs-dir (see 'stave cert')",
			"TLS.Files().CA": "--tls-ca (ca.crt in --certs-dir)",
		},
	}
	f.add("Node", f.nodeSettings())
	f.add("Addresses", f.addressSettings())
	f.add("Membership", f.membershipSettings())
	f.add("Security", f.securitySettings())
	f.add("Backup and restore", f.backupSettings())
	f.add("Limits and tuning", f.tuningSettings())
	f.add("Logging and profiling", f.loggingSettings())
	f.add("ZooKeeper clients", f.zooKeeperSettings())
	return f
}

// DefineTablet also adds the flags of a tablet server, which fill the rest of machine.Config.
func (f *Flags) DefineTablet() {
	f.hasTablet = true
	f.add("Tablet server", f.tabletSettings())
}

func (f *Flags) add(title string, settings []setting) {
	topic := Topic{Title: title}
	for _, s := range settings {
		f.set.Var(s.value, s.name, s.usage)
		topic.Flags = append(topic.Flags, s.name)
		if s.field != "" {
			f.names[s.field] = "--" + s.name
		}
	}
	f.topics = append(f.topics, topic)
}

// Topics returns the flags that this package has defined.
func (f *Flags) Topics() []Topic { return f.topics }

// FieldNames returns the flag of each field of the configuration.
//
// Unstable: only Stave's own packages may use this method.
func (f *Flags) FieldNames() map[string]string {
	names := map[string]string{}
	for field, name := range f.names {
		names[string(field)] = name
	}
	return names
}

// Run calls Fill, opens the certificates and the logs, and calls run with the configuration. It returns a *UsageError
// if a setting is invalid, and otherwise the error of run, in which flags take the place of the configuration's fields.
// It returns nil if the cancellation of ctx has interrupted run.
func (f *Flags) Run(ctx context.Context, p Process, run func(context.Context, machine.Config) error) error {
	p.Stdout = cmp.Or[io.Writer](p.Stdout, os.Stdout)
	p.Stderr = cmp.Or[io.Writer](p.Stderr, os.Stderr)
	if err := usageError(f.checkArguments(), f.checkEnvironment(p.Environ)); err != nil {
		return err
	}
	if err := f.Fill(p.lookupEnv); err != nil {
		return err
	}
	cfg, err := f.config(p)
	if err != nil {
		return err
	}

	audit, closer, err := openAudit(f.auditLog, p.Stdout)
	if err != nil {
		return err
	}
	cfg.Node.AuditLog = audit

	err = run(configerr.WithNames(ctx, f.names), cfg)
	if ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.Is(err, context.Cause(ctx))) {
		err = nil
	}
	return errors.Join(configerr.Rename(err, f.names), closer.Close())
}

// config converts the flags, and reports all problems in one error.
func (f *Flags) config(p Process) (machine.Config, error) {
	cfg := f.cfg
	node := &cfg.Node
	if err := f.checkRequired(); err != nil {
		return cfg, err
	}
	if err := inheritListeners(node); err != nil {
		return cfg, usageError(err)
	}

	var peersErr, logErr, backupErr error
	node.Peers, peersErr = parseMembers(f.cluster)
	node.Logger, logErr = NewLogger(p.Stderr, f.logLevel, f.logFormat)
	node.Backup, backupErr = f.backup.config(p.OpenS3)
	if f.pprof {
		node.PProf = newProfileHandler()
	}
	certsErr := f.openCertificates(node)
	if certsErr != nil {
		// Avoid more errors about missing certificates.
		node.Insecure = true
		node.InitialOperators = nil
	}

	validate := node.Validate
	if f.hasTablet && certsErr == nil {
		validate = cfg.Validate
	}
	return cfg, usageError(peersErr, logErr, backupErr, certsErr, configerr.Rename(validate(), f.names))
}

// checkArguments rejects a flag after the first other argument, where package flag has stopped parsing.
func (f *Flags) checkArguments() error {
	for _, arg := range f.set.Args() {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if strings.HasPrefix(arg, "-") && f.set.Lookup(name) != nil {
			return fmt.Errorf("--%s follows the argument %q, and would be ignored; put all flags first", name, f.set.Arg(0))
		}
	}
	return nil
}

func (f *Flags) checkEnvironment(environ []string) error {
	var variables []string
	f.set.VisitAll(func(flag *flag.Flag) { variables = append(variables, flagvalue.EnvVar(flag.Name)) })
	return flagvalue.CheckEnvironment(environ, variables, variables)
}

func (f *Flags) checkRequired() error {
	required := []string{"data-dir"}
	if f.hasTablet {
		required = append(required, "server-id", "tablet-addr", "tablet-dir")
	}

	var errs []error
	isSet := f.setFlags()
	for _, name := range required {
		if !isSet[name] {
			errs = append(errs, fmt.Errorf("--%s is required", name))
		}
	}
	return usageError(errs...)
}

func (f *Flags) setFlags() map[string]bool {
	names := map[string]bool{}
	f.set.Visit(func(flag *flag.Flag) { names[flag.Name] = true })
	return names
}

func (f *Flags) openCertificates(node *stave.Config) error {
	files, isGiven, err := f.certs.Locate()
	if isGiven {
		node.TLS, err = certs.Open(files)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w; correct --certs-dir, or create the files with 'stave cert node'", err)
	}
	if err != nil || f.zookeeperCerts == (certs.Files{}) {
		return err
	}

	node.ZooKeeper.TLS, err = certs.OpenServer(f.zookeeperCerts)
	if err != nil {
		return fmt.Errorf("--zookeeper-tls-cert, --zookeeper-tls-key or --zookeeper-tls-ca: %w", err)
	}
	return nil
}

func newProfileHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /debug/pprof/", pprof.Index) // Index also serves each named profile
	mux.HandleFunc("GET /debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	return mux
}

// parseMembers parses ID=HOST:PORT,...
func parseMembers(list []string) (map[string]string, error) {
	out := map[string]string{}
	for _, m := range list {
		id, addr, ok := strings.Cut(strings.TrimSpace(m), "=")
		if !ok || id == "" || addr == "" {
			return nil, fmt.Errorf("invalid --initial-cluster entry %q: expected ID=HOST:PORT", m)
		}
		if _, twice := out[id]; twice {
			return nil, fmt.Errorf("--initial-cluster lists node %s more than once", id)
		}
		out[id] = addr
	}
	return out, nil
}
