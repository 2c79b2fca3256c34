package script

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/faults"
)

// Script is a script whose commands and arguments are valid.
type Script struct {
	File, Text string
	// Nodes lists the IDs of the script's nodes, including spares.
	Nodes []string
	only  []string // the backends that the script is restricted to, if any
	why   string   // the reason for that restriction
}

// Parse reads a script and validates it for every backend, without running it. The error has one
// line for each mistake, which starts with the file name and the line number.
func Parse(file string) (*Script, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	s := &Script{File: file, Text: string(text)}
	var problems []string
	for n, line := range s.lines() {
		rest, ok := strings.CutPrefix(line, "# only ")
		kinds, why, hasReason := strings.Cut(rest, ":")
		if !ok || !hasReason {
			continue
		}
		s.only = strings.Fields(kinds)
		s.why = strings.TrimSpace(why)
		if err := checkWords("backend", s.only, cluster.Backends); err != nil {
			problems = append(problems, fmt.Sprintf("%s:%d: %v", file, n+1, err))
		}
	}

	for _, kind := range cluster.Backends {
		if len(s.only) > 0 && !slices.Contains(s.only, kind) {
			continue
		}
		for _, err := range s.validate(kind) {
			if !slices.Contains(problems, err.Error()) {
				problems = append(problems, err.Error())
			}
		}
	}

	if len(problems) > 0 {
		return nil, errors.New(strings.Join(problems, "\n"))
	}
	return s, nil
}

func (s *Script) lines() []string { return strings.Split(strings.TrimRight(s.Text, "\n"), "\n") }

// executeLine executes the line of a file that has the given index. The preceding newlines make the engine
// report the correct line number.
func executeLine(e *script.Engine, st *script.State, file string, n int, line string, log io.Writer) error {
	text := strings.Repeat("\n", n) + line + "\n"
	return e.Execute(st, file, bufio.NewReader(strings.NewReader(text)), log)
}

// validate executes the script with commands that only parse their arguments.
func (s *Script) validate(kind string) (problems []error) {
	st, err := script.NewState(context.Background(), ".", []string{"HOME=."})
	if err != nil {
		return []error{err}
	}

	x := &run{Runner: &Runner{Kind: kind}, dry: true}
	e := x.newEngine()
	lines := s.lines()
	for n, line := range lines {
		x.invalid = nil
		err := executeLine(e, st, s.File, n, line, io.Discard)
		if x.invalid != nil { // a '!' or '?' prefix hides this error from the engine
			problems = append(problems, fmt.Errorf("%s:%d: %w", s.File, n+1, x.invalid))
		} else if err != nil && !errors.Is(err, script.ErrUnexpectedSuccess) {
			problems = append(problems, withHint(err))
		}
		if x.cfg == nil && len(problems) > 0 {
			return problems // without a cluster, all later commands are invalid too
		}
	}

	if !x.checked {
		return append(problems, fmt.Errorf("%s:%d: the script has no 'check' command, so it verifies nothing", s.File,
			len(lines)))
	}

	s.Nodes = x.cfg.NodeIDs()
	return problems
}

// withHint says where to find the commands, if err is the engine's error for an unknown one.
func withHint(err error) error {
	if strings.HasSuffix(err.Error(), "unknown command") { // the engine has no error value for it
		return fmt.Errorf("%w; 'stave-chaos faults' lists the faults", err)
	}
	return err
}

// step performs a command whose arguments have been parsed.
type step = func() error

// starter is like step, for commands that have output or can run in the background.
type starter = func(*script.State) (script.WaitFunc, error)

// phase is the part of a script in which a command is allowed.
type phase uint8

const (
	beforeCluster phase = iota
	beforeCheck
	afterCheck
)

func (x *run) require(p phase) error {
	switch {
	case p == beforeCluster && x.cfg != nil:
		return errors.New("the script already has a cluster")
	case p != beforeCluster && x.cfg == nil:
		return errors.New("must come after 'cluster'")
	case p == beforeCheck && x.checked:
		return errors.New("must come before 'check', which stops the cluster")
	case p == afterCheck && !x.checked:
		return errors.New("must come after 'check'")
	}
	return nil
}

// command is a script command that is split into parsing and execution.
type command struct {
	script.CmdUsage
	phase phase
	// parse returns a function that starts the command. It must not use the cluster.
	parse func(args []string) (starter, error)
}

// action returns a command that needs a running cluster and has no output.
func action(usage string, parse func(args []string) (step, error)) command {
	return command{
		CmdUsage: script.CmdUsage{Args: usage},
		phase:    beforeCheck,
		parse: func(args []string) (starter, error) {
			do, err := parse(args)
			return func(*script.State) (script.WaitFunc, error) { return nil, do() }, err
		},
	}
}

func (c command) in(p phase) command {
	c.phase = p
	return c
}

func (x *run) bind(name string, c command) script.Cmd {
	return script.Command(c.CmdUsage, func(s *script.State, args ...string) (script.WaitFunc, error) {
		misplaced := x.require(c.phase)
		if misplaced != nil {
			x.invalid = fmt.Errorf("%s: %w", name, misplaced)
			return nil, x.invalid
		}

		start, err := c.parse(args)
		if errors.Is(err, script.ErrUsage) {
			err = errors.New(strings.TrimSpace("usage: " + name + " " + c.Args))
		}
		if err != nil {
			x.invalid = fmt.Errorf("%s: %w", name, err)
			return nil, err
		}
		if x.dry {
			return x.pretend(c.Async), nil
		}

		wait, err := start(s)
		if errors.Is(err, cluster.ErrUnsupported) {
			x.unsupported = err
		}
		return wait, err
	})
}

// pretend returns the result of a command that is not executed.
func (x *run) pretend(async bool) script.WaitFunc {
	if !async {
		return nil
	}
	x.background++
	return func(*script.State) (string, string, error) {
		x.background--
		return "", "", nil
	}
}

// standard returns a command of rsc.io/script, or a replacement that only validates its arguments.
func (x *run) standard(name string) script.Cmd {
	cmd := script.DefaultCmds()[name]
	if !x.dry || name == "env" || name == "wait" {
		return cmd
	}

	return script.Command(*cmd.Usage(), func(_ *script.State, args ...string) (script.WaitFunc, error) {
		var err error
		switch patterns := cmd.Usage().RegexpArgs; {
		case len(args) == 0 && name != "echo", len(args) > 1 && name == "sleep":
			err = fmt.Errorf("usage: %s %s", name, cmd.Usage().Args)
		case name == "sleep":
			_, err = faults.ParseDuration(args[0])
		case patterns != nil && len(patterns(args...)) > 0:
			_, err = regexp.Compile(args[patterns(args...)[0]])
		}

		if err != nil {
			x.invalid = fmt.Errorf("%s: %w", name, err)
		}
		return x.pretend(cmd.Usage().Async), nil
	})
}

// checkWords returns an error unless each word is one of the allowed words.
func checkWords(what string, words, allowed []string) error {
	for _, w := range words {
		if !slices.Contains(allowed, w) {
			return fmt.Errorf("unknown %s %q, want one of: %s", what, w, strings.Join(allowed, " "))
		}
	}
	return nil
}
