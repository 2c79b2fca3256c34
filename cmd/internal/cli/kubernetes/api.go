package kubernetes

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

const (
	serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"
	requestTimeout    = 10 * time.Second
	maxResponseBytes  = 4 << 20
)

var (
	errNotFound = errors.New("not found")
	errConflict = errors.New("conflict")
)

// object is a ConfigMap or a Secret. The values of a Secret are in base64.
type object struct {
	APIVersion string            `json:"apiVersion"`
	Kind       string            `json:"kind"`
	Metadata   metadata          `json:"metadata"`
	Type       string            `json:"type,omitempty"`
	Immutable  bool              `json:"immutable,omitempty"`
	Data       map[string]string `json:"data"`
}

type metadata struct {
	Name   string            `json:"name"`
	Labels map[string]string `json:"labels"`
}

// newObject returns an empty object that belongs to a StatefulSet. It has no app.kubernetes.io/instance label,
// because Argo CD may prune an object that has that label and is not in the chart.
func newObject(kind, statefulSet, suffix string) object {
	labels := map[string]string{"app.kubernetes.io/managed-by": "stave", "app.kubernetes.io/part-of": statefulSet}
	return object{
		APIVersion: "v1",
		Kind:       kind,
		Metadata:   metadata{Name: statefulSet + suffix, Labels: labels},
		Data:       map[string]string{},
	}
}

// apiClient accesses one namespace. It writes with server-side apply, because a Role can restrict that to
// named objects, unlike a POST. It does not retry, because Kubernetes restarts a container that fails.
type apiClient struct {
	http         *http.Client
	namespaceURL string
	token        string
}

// connect returns a client with the credentials of the pod's service account.
func connect(inv *command.Invocation) (*apiClient, error) {
	host, _ := inv.LookupEnv("KUBERNETES_SERVICE_HOST")
	port, _ := inv.LookupEnv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set: run this command in a pod")
	}

	account := map[string]string{}
	for _, name := range []string{"ca.crt", "namespace", "token"} {
		data, err := os.ReadFile(filepath.Join(serviceAccountDir, name))
		if err != nil {
			return nil, fmt.Errorf("%w: mount the service account in this container", err)
		}
		account[name] = strings.TrimSpace(string(data))
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(account["ca.crt"])) // if there are none, the handshake fails
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}
	return &apiClient{
		http:         &http.Client{Transport: transport, Timeout: requestTimeout},
		namespaceURL: "https://" + net.JoinHostPort(host, port) + "/api/v1/namespaces/" + account["namespace"],
		token:        account["token"],
	}, nil
}

// get returns the stored object that has the kind and name of o, or errNotFound.
func (c *apiClient) get(ctx context.Context, o object) (object, error) {
	return c.do(ctx, http.MethodGet, o, "")
}

// put creates or overwrites an object.
func (c *apiClient) put(ctx context.Context, o object) error {
	_, err := c.do(ctx, http.MethodPatch, o, "?fieldManager=stave&force=true")
	return err
}

// createOnce creates an immutable object unless it exists, and returns the stored object.
func (c *apiClient) createOnce(ctx context.Context, o object) (object, error) {
	stored, err := c.get(ctx, o)
	if !errors.Is(err, errNotFound) {
		return stored, err
	}

	// A field manager cannot change the fields of another, so only the first of concurrent callers succeeds.
	o.Immutable = true
	stored, err = c.do(ctx, http.MethodPatch, o, "?fieldManager=stave-"+rand.Text())
	if errors.Is(err, errConflict) {
		return c.get(ctx, o)
	}
	return stored, err
}

func (c *apiClient) do(ctx context.Context, method string, o object, query string) (object, error) {
	var body bytes.Buffer
	if method == http.MethodPatch {
		if err := json.NewEncoder(&body).Encode(o); err != nil {
			return object{}, err
		}
	}

	url := fmt.Sprintf("%s/%ss/%s%s", c.namespaceURL, strings.ToLower(o.Kind), o.Metadata.Name, query)
	req, err := http.NewRequestWithContext(ctx, method, url, &body)
	if err != nil {
		return object{}, err
	}
	req.Header.Set("Authorization", "Bearer "+c.token)
	req.Header.Set("Content-Type", "application/apply-patch+yaml")

	resp, err := c.http.Do(req)
	if err != nil {
		return object{}, fmt.Errorf("%w; check that this pod can reach the Kubernetes API", err)
	}
	defer resp.Body.Close()

	stored, err := decodeResponse(resp)
	if err != nil {
		return object{}, fmt.Errorf("%s %s %s: %w", method, o.Kind, o.Metadata.Name, err)
	}
	return stored, nil
}

func decodeResponse(resp *http.Response) (object, error) {
	data, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return object{}, err
	}

	switch resp.StatusCode {
	case http.StatusOK, http.StatusCreated:
		var o object
		err := json.Unmarshal(data, &o)
		return o, err
	case http.StatusNotFound:
		return object{}, errNotFound
	case http.StatusConflict:
		return object{}, errConflict
	}
	return object{}, fmt.Errorf("%s: %.500s", resp.Status, data)
}
