// Package flinkjob runs the jar of examples/flink against a secured three-node Stave cluster,
// generates its input, and checks the Paimon table that it writes. The jar contains no test hooks.
package flinkjob

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// Nodes is the number of Stave nodes.
const Nodes = 3

// Example is a Stave cluster and a Paimon warehouse that both contain the table shop.orders. It is
// not safe for concurrent use.
type Example struct {
	Stave *ensemble.Ensemble
	// Dir contains all data, and a log file for each process.
	Dir string
	// Jar is the path of the example's jar. Flink is Flink's class path, which does not include
	// that jar.
	Jar   string
	Flink maven.ClassPath
	// Orders generates the job's input.
	Orders *Orders

	operator *http.Client
	reader   *reader
}

// Start builds the example, starts Stave, and creates the table with 4 buckets. The caller must
// call Close.
func Start(ctx context.Context, dir string) (_ *Example, err error) {
	target, err := maven.Package(ctx, checkout.Path("examples/flink"))
	if err != nil {
		return nil, err
	}

	e := &Example{
		Dir: dir, Jar: filepath.Join(target, "orders.jar"), Flink: maven.ClassPath{filepath.Join(target, "flink", "*")},
		Orders: &Orders{dir: filepath.Join(dir, "input"), latest: map[key]order{}},
	}
	if err := errors.Join(os.MkdirAll(e.Orders.dir, 0o755), os.MkdirAll(filepath.Join(dir, "tmp"), 0o755)); err != nil {
		return nil, err
	}

	if err := e.issueCertificates(ctx); err != nil {
		return nil, err
	}

	e.Stave, err = ensemble.Start(ctx, ensemble.Config{
		System: ensemble.Stave, Dir: filepath.Join(dir, "stave"), Nodes: Nodes,
		CertsDir: e.CertsDir(""), StaveFlags: []string{"--initial-operator", Operator},
	})
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			e.Close()
		}
	}()

	if err := e.grantRoles(ctx); err != nil {
		return nil, err
	}
	if err := e.Exec(ctx, "create", "--buckets", "4"); err != nil {
		return nil, err
	}

	e.reader, err = e.startReader(ctx)
	if err != nil {
		return nil, err
	}
	return e, nil
}

// Close stops Stave and Paimon's reader. It keeps all files.
func (e *Example) Close() {
	if e.reader != nil {
		e.reader.close()
	}
	e.Stave.Close()
}

// Java returns a command that runs a small JVM with the options that Flink needs.
func (e *Example) Java(ctx context.Context, classPath maven.ClassPath, args ...string) *exec.Cmd {
	options := []string{
		"-cp", classPath.String(), "-Djava.io.tmpdir=" + filepath.Join(e.Dir, "tmp"),
		"-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
		"-Dorg.slf4j.simpleLogger.showShortLogName=true",
		"--add-opens=java.base/java.lang=ALL-UNNAMED", "--add-opens=java.base/java.util=ALL-UNNAMED",
	}
	return exec.CommandContext(ctx, "java", slices.Concat(testproc.SmallJVM("768m"), options, args)...)
}

// Log returns the path of the log file with the given name.
func (e *Example) Log(name string) string { return filepath.Join(e.Dir, name+".log") }

// Endpoints returns the URLs of all nodes. Stave's leader is the first, so that killing the leader
// also forces the example to switch endpoints.
func (e *Example) Endpoints(ctx context.Context) ([]string, error) {
	leader, err := e.Stave.Leader(ctx)
	if err != nil {
		return nil, err
	}
	var endpoints []string
	for i := range Nodes {
		endpoints = append(endpoints, "https://"+e.Stave.HTTPAddr((leader+i)%Nodes))
	}
	return endpoints, nil
}

// Args returns the arguments for one of the example's commands. The job authenticates with the token
// of Writer, and the other commands with the certificate of Admin.
func (e *Example) Args(ctx context.Context, command string, flags ...string) ([]string, error) {
	endpoints, err := e.Endpoints(ctx)
	if err != nil {
		return nil, err
	}

	credentials := []string{"--certs-dir", e.CertsDir(Admin)}
	if command == "run" {
		credentials = []string{"--certs-dir", e.CertsDir(""), "--token-file", e.TokenFile(Writer)}
	}
	common := []string{
		command, "--stave", strings.Join(endpoints, ","), "--warehouse", e.Warehouse(), "--input", e.Orders.dir,
	}
	return slices.Concat(common, credentials, flags), nil
}

// Warehouse returns the directory of the Paimon warehouse.
func (e *Example) Warehouse() string { return filepath.Join(e.Dir, "warehouse") }

// Launch starts one of the example's commands. The output goes to a log file that is named after
// the command. If a flag is repeated, the last value is used. The process is killed when ctx is
// done.
func (e *Example) Launch(ctx context.Context, command string, flags ...string) (*testproc.Process, error) {
	args, err := e.Args(ctx, command, flags...)
	if err != nil {
		return nil, err
	}
	return testproc.Start(e.Command(ctx, args...), e.Log(command))
}

// Command returns a command that runs the example with exactly these arguments.
func (e *Example) Command(ctx context.Context, args ...string) *exec.Cmd {
	args = append([]string{"com.github.stavedb.flink.Orders"}, args...)
	return e.Java(ctx, append(maven.ClassPath{e.Jar}, e.Flink...), args...)
}

// Exec runs one of the example's commands to completion.
func (e *Example) Exec(ctx context.Context, command string, flags ...string) error {
	p, err := e.Launch(ctx, command, flags...)
	if err != nil {
		return err
	}
	if err := p.Wait(); err != nil {
		return p.Explain(fmt.Errorf("%s: %w", command, err))
	}
	return nil
}

// RunLocal starts the job on a MiniCluster. The process exits when a task fails.
func (e *Example) RunLocal(ctx context.Context, parallelism int) (*testproc.Process, error) {
	return e.Launch(ctx, "run", "--parallelism.default", fmt.Sprint(parallelism), "--restart-strategy.type", "none",
		"--rest.bind-address", "127.0.0.1", "--jobmanager.bind-host", "127.0.0.1", "--pekko.ask.timeout", "2min")
}

// Call sends a request to Stave's leader as an operator, and decodes the response into out.
func (e *Example) Call(ctx context.Context, method, path, body string, out any) error {
	leader, err := e.Stave.Leader(ctx)
	if err != nil {
		return err
	}
	return Call(ctx, e.operator, method, "https://"+e.Stave.HTTPAddr(leader)+path, body, out)
}

// Call sends a JSON request. It decodes the response into out, unless out is nil.
func Call(ctx context.Context, client *http.Client, method, url, body string, out any) error {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return err
	}

	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close() //nolint:errcheck // read-only

	content, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return fmt.Errorf("%s %s: %w", method, url, err)
	case response.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("%s %s: %s: %s", method, url, response.Status, content)
	case out == nil:
		return nil
	}
	return json.Unmarshal(content, out)
}
