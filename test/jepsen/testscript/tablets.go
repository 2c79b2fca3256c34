package testscript

import (
	"context"
	"fmt"
	"strconv"

	"rsc.io/script"

	"github.com/stavedb/stave/test/jepsen/testtablet"
)

// tabletActions returns the commands for tablet servers and their rows.
func (x *run) tabletActions() map[string]script.Cmd {
	each := func(do func(int) error) func([]string) error {
		return func(args []string) error {
			for _, a := range args {
				id, err := strconv.Atoi(a)
				if err != nil || id < 0 {
					return fmt.Errorf("tablet server ID %q: want a non-negative number", a)
				}
				if err := do(id); err != nil {
					return err
				}
			}
			return nil
		}
	}
	return map[string]script.Cmd{
		"start-tablet": x.action("ID...", "start tablet servers without waiting for them", func(args []string) error {
			if x.tablets == nil {
				x.tablets = testtablet.New(x.c)
			}
			return each(x.tablets.Start)(args)
		}),
		"kill-tablet": x.action("ID...", "kill tablet servers", func(args []string) error {
			if x.tablets == nil {
				return script.ErrUsage
			}
			return each(x.tablets.Kill)(args)
		}),
		"rows": script.Command(script.CmdUsage{
			Summary: "write rows to tablet servers, then read them back and verify them", Args: "N for DURATION", Async: true,
		}, x.rows),
	}
}

func (x *run) rows(_ *script.State, args ...string) (script.WaitFunc, error) {
	n, d, err := callers(args)
	if err != nil {
		return nil, err
	}
	if x.tablets == nil {
		return nil, fmt.Errorf("no tablet servers; run 'start-tablet' first")
	}
	var written testtablet.Written
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(x.ctx, d)
		defer cancel()
		var err error
		written, err = x.tablets.Write(ctx, n, x.Seed)
		done <- err
	}()
	return func(*script.State) (string, string, error) {
		err := <-done
		return fmt.Sprintf("%+v\n", written), "", err
	}, nil
}
