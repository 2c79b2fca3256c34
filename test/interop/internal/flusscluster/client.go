package flusscluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// Client is a JVM that executes one request at a time. It is not safe for concurrent use. If the
// context of a request is done before the response is complete, the JVM is killed.
type Client struct {
	process *testproc.Process
	in      io.Writer
	pipe    *os.File
	out     *bufio.Scanner
}

// StartAdmin starts a client of Fluss's Admin API. It accepts these requests:
//
//	createDatabase DATABASE    createTable DATABASE TABLE    listDatabases
//	dropDatabase DATABASE      dropTable DATABASE TABLE      listTables DATABASE
//	tailTable DATABASE TABLE
//
// The last returns an empty row for each record, until the client is closed. The client's output is logged to
// NAME.log in the cluster's directory. The caller must call Close.
func (c *Cluster) StartAdmin(ctx context.Context, name string) (*Client, error) {
	return c.startClient(ctx, name, "128m", nil, "AdminClient", c.BootstrapServers())
}

// StartSQL starts a Flink cluster and a client that accepts Flink SQL statements. The client's
// current catalog is named fluss and refers to this Fluss cluster. Any extra jars, such as
// connectors, are added to the class path. The caller must call Close.
func (c *Cluster) StartSQL(ctx context.Context, extra ...string) (*Client, error) {
	sql, err := c.startClient(ctx, "flink", "768m", extra, "SqlClient")
	if err != nil {
		return nil, err
	}
	catalog := fmt.Sprintf("CREATE CATALOG fluss WITH ('type' = 'fluss', 'bootstrap.servers' = '%s')",
		c.BootstrapServers())
	if err := sql.Exec(ctx, catalog, "USE CATALOG fluss"); err != nil {
		sql.Close()
		return nil, err
	}
	return sql, nil
}

func (c *Cluster) startClient(ctx context.Context, name, heap string, extra []string, args ...string) (*Client, error) {
	jars, err := maven.Resolve(ctx, checkout.Path(sourceDir, "pom.xml"), "-Pclient")
	if err != nil {
		return nil, err
	}

	classPath, err := maven.Compile(ctx, jars, checkout.Path(sourceDir, "java"))
	if err != nil {
		return nil, err
	}

	cmd := c.java(heap, append(classPath, extra...), args...)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}

	// Cmd.StdoutPipe would discard unread output when the process exits.
	pipe, stdout, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdout.Close() //nolint:errcheck // the child has its own descriptor

	cmd.Stdout = stdout
	p, err := testproc.Start(cmd, filepath.Join(c.cfg.Dir, name+".log"))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start client %s: %w", name, err), pipe.Close())
	}
	return &Client{process: p, in: in, pipe: pipe, out: bufio.NewScanner(pipe)}, nil
}

// Exec executes requests in order and stops at the first error. An INSERT statement returns when its
// job has finished, which means that Fluss has acknowledged all of its rows.
func (c *Client) Exec(ctx context.Context, requests ...string) error {
	for _, request := range requests {
		if err := c.Scan(ctx, request, func([]string) bool { return true }); err != nil {
			return err
		}
	}
	return nil
}

// List executes a request with a finite result, and returns the first field of each row.
func (c *Client) List(ctx context.Context, request string) (values []string, err error) {
	err = c.Scan(ctx, request, func(row []string) bool {
		values = append(values, row[0])
		return true
	})
	return values, err
}

// Scan executes a request and calls the callback for each row of the result. A SELECT from a Fluss
// table never finishes, so the callback must return false to cancel it. Values must not contain
// tabs or line breaks.
func (c *Client) Scan(ctx context.Context, request string, visit func(row []string) bool) error {
	detach := context.AfterFunc(ctx, c.process.Kill)
	defer detach()

	request = strings.ReplaceAll(request, "\n", " ")
	explainExit := func(err error) error {
		exited := fmt.Errorf("%s: %w", request, ErrClientExited)
		return c.process.Explain(errors.Join(exited, context.Cause(ctx), err, c.out.Err()))
	}
	if _, err := fmt.Fprintln(c.in, request); err != nil {
		return explainExit(err)
	}

	canceled := false
	for c.out.Scan() {
		kind, rest, _ := strings.Cut(c.out.Text(), "\t")
		switch {
		case kind == "error" && !canceled:
			return fmt.Errorf("%s: %s", request, rest)
		case kind == "ok", kind == "error":
			return nil
		case kind == "row" && !canceled:
			wantsMore := visit(strings.Split(rest, "\t"))
			if wantsMore {
				continue
			}

			// An empty line cancels the request. The rest of its response must still be read.
			canceled = true
			if _, err := fmt.Fprintln(c.in); err != nil {
				return explainExit(err)
			}
		}
	}
	return explainExit(nil)
}

// ErrClientExited reports that a client's JVM has exited, so all later requests will also fail.
var ErrClientExited = errors.New("the client exited")

// Close kills the JVM. It is idempotent.
func (c *Client) Close() {
	c.process.Kill()
	_ = c.pipe.Close() // read-only
}
