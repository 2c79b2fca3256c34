package flink

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/test/interop/internal/flinkjob"
)

// point is a moment in a command's exchange with Stave.
type point string

const (
	beforeAnyRequest point = "before any request"
	afterPrepare     point = "after RESCALE_STEP_PREPARE"
	beforeConfirm    point = "before RESCALE_STEP_CONFIRM"
	afterConfirm     point = "after RESCALE_STEP_CONFIRM"
)

var errKilled = errors.New("the command was killed")

// proxy forwards a command's requests to Stave, and runs actions at chosen points. At a point
// "after" a step, Stave has applied the step, but the command has not received the response.
type proxy struct {
	*httptest.Server

	mu      sync.Mutex
	actions map[point]func() error
}

// newProxy starts a proxy that calls Stave as an operator.
func newProxy(ctx context.Context, example *flinkjob.Example) (*proxy, error) {
	p := &proxy{actions: map[point]func() error{}}
	server, err := serveAsNode(example, func(w http.ResponseWriter, r *http.Request) {
		response, err := p.forward(ctx, example, r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		_, _ = w.Write(response) // the command may have been killed
	})
	if err != nil {
		return nil, err
	}

	p.Server = server
	return p, nil
}

// serveAsNode starts an HTTP server that has the certificate of a node.
func serveAsNode(example *flinkjob.Example, handle http.HandlerFunc) (*httptest.Server, error) {
	credentials, err := certs.Open(certs.InDir(example.CertsDir("n1")))
	if err != nil {
		return nil, err
	}

	server := httptest.NewUnstartedServer(handle)
	server.TLS = credentials.Server(tls.RequireAndVerifyClientCert, "http/1.1")
	server.StartTLS()
	return server, nil
}

// once runs the action when the point is next reached. If the action fails, so does the request.
func (p *proxy) once(at point, action func() error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.actions[at] = action
}

func (p *proxy) reach(at point) error {
	p.mu.Lock()
	action, ok := p.actions[at]
	delete(p.actions, at)
	p.mu.Unlock()

	if !ok {
		return nil
	}
	return action()
}

func (p *proxy) forward(ctx context.Context, example *flinkjob.Example, r *http.Request) (json.RawMessage, error) {
	if err := p.reach(beforeAnyRequest); err != nil {
		return nil, err
	}

	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	var request struct {
		Step string `json:"step"`
	}
	if r.Method == http.MethodPost {
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, err
		}
	}

	if err := p.reach(point("before " + request.Step)); err != nil {
		return nil, err
	}
	var response json.RawMessage
	if err := example.Call(ctx, r.Method, r.URL.RequestURI(), string(body), &response); err != nil {
		return nil, err
	}
	return response, p.reach(point("after " + request.Step))
}

// killAt runs one of the example's commands, and kills it at the given point.
func killAt(ctx context.Context, example *flinkjob.Example, at point, command string, flags ...string) error {
	p, err := newProxy(ctx, example)
	if err != nil {
		return err
	}
	defer p.Close()

	running, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	exited := make(chan struct{})
	defer close(exited)
	p.once(at, func() error {
		kill(errKilled)
		<-exited // an earlier response would let the command retry
		return errKilled
	})

	err = example.Exec(running, command, slices.Concat(flags, []string{"--stave", p.URL})...)
	if !errors.Is(context.Cause(running), errKilled) {
		return errors.Join(fmt.Errorf("%s exited instead of being killed %s", command, at), err)
	}
	return nil
}
