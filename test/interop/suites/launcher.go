package suites

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

// startTimeout limits the wait for a server to serve requests.
const startTimeout = time.Minute

// settings contains the keys and values of a zoo.cfg file. Keys that start with -D are Java system
// properties.
type settings map[string]string

func parseSettings(text string) settings {
	s := settings{}
	for line := range strings.Lines(text) {
		if key, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			s[key] = value
		}
	}
	return s
}

// A target represents the system under test. It is a function that returns the commands to run a
// server with the given settings. The first command serves the client port.
type target func(l *launcher, s settings) ([]*exec.Cmd, error)

// launcher runs servers on behalf of one test class, which controls the launcher over HTTP. The
// servers are children of this process, so they are cleaned up even if the class crashes or times
// out.
type launcher struct {
	target target
	dir    string // directory for the servers' log and configuration files
	http   *httptest.Server

	mu           sync.Mutex                     // held for the duration of a request
	servers      map[string][]*testproc.Process // by client port
	reservations map[string]*testkit.Reservation
	launches     int
}

func startLauncher(target target, dir string) *launcher {
	l := &launcher{
		target: target, dir: dir,
		servers: map[string][]*testproc.Process{}, reservations: map[string]*testkit.Reservation{},
	}
	l.http = httptest.NewServer(l)
	return l
}

// close kills the remaining servers and returns the number of servers that were launched.
func (l *launcher) close() int {
	l.http.Close()
	for port := range l.servers {
		l.stop(port)
	}
	for _, r := range l.reservations {
		_ = r.Close() // the sockets carry no data
	}
	return l.launches
}

// ServeHTTP serves three endpoints. /reserve returns a port. /start and /stop take the settings of
// a server in the request body. /start waits until the server is ready, unless the URL has the
// query parameter "async".
func (l *launcher) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if err := l.handle(w, r); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func (l *launcher) handle(w io.Writer, r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	s := parseSettings(string(body))

	switch r.URL.Path {
	case "/reserve":
		addrs, err := l.reserve(fmt.Sprint("client ", len(l.reservations)), 1)
		if err != nil {
			return err
		}
		_, port, _ := net.SplitHostPort(addrs[0])
		_, err = io.WriteString(w, port)
		return err
	case "/start":
		return l.start(r.Context(), s, r.URL.Query().Has("async"))
	case "/stop":
		l.stop(s["clientPort"])
		return nil
	}
	return errors.New("unknown action " + r.URL.Path)
}

// reserve returns n addresses. Calls with the same key return the same addresses.
func (l *launcher) reserve(key string, n int) ([]string, error) {
	if l.reservations[key] == nil {
		r, err := testkit.Reserve(n)
		if err != nil {
			return nil, err
		}
		l.reservations[key] = r
	}
	return l.reservations[key].Addrs, nil
}

func (l *launcher) start(ctx context.Context, s settings, async bool) (err error) {
	port := s["clientPort"]
	if l.servers[port] != nil {
		return fmt.Errorf("a server is already running on port %s", port)
	}

	cmds, err := l.target(l, s)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			l.stop(port)
		}
	}()

	for _, cmd := range cmds {
		p, err := testproc.Start(cmd, filepath.Join(l.dir, "server.log"))
		if err != nil {
			return err
		}
		l.servers[port] = append(l.servers[port], p)
	}

	if !async {
		if err := awaitServing(ctx, l.servers[port][0], "127.0.0.1:"+port); err != nil {
			return err
		}
	}

	l.launches++
	return nil
}

// stop kills a server instead of shutting it down gracefully, so that every restart also tests
// crash recovery.
func (l *launcher) stop(port string) {
	for _, p := range l.servers[port] {
		p.Kill()
	}
	delete(l.servers, port)
}

func awaitServing(ctx context.Context, server *testproc.Process, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return server.Await(ctx, func() error {
		response, err := ensemble.Command(ctx, addr, "srvr")
		if strings.Contains(response, "Mode: ") {
			return nil
		}
		if err != nil {
			return err
		}
		return fmt.Errorf("srvr response from %s has no mode: %q", addr, response)
	})
}
