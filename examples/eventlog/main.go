// Command eventlog is a replicated event service with TLS, on bbolt. It takes the flags of package staveflag.
//
//	POST /events/USER    appends the body to the user's bucket, and returns its offset once it is committed
//
// A client.Reader reads the events through POST /reads. The table app.events needs one STRING column, its bucket key.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/staveflag"
	"github.com/stavedb/stave/tablet/replog"
)

func main() {
	flags := staveflag.Define(flag.CommandLine)
	flags.DefineTablet()
	flag.Parse()

	signal.Ignore(syscall.SIGHUP) // log rotation sends it
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := flags.Run(ctx, staveflag.Process{Environ: os.Environ()}, run)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, cfg machine.Config) (err error) {
	rows, err := openStore(cfg.Tablet.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()

	m, err := machine.Start(ctx, cfg, func(t *replog.Transport) replog.Store {
		rows.Transport = t
		return rows
	})
	if err != nil {
		return err
	}

	addHandlers(m)
	return m.Serve(ctx)
}
