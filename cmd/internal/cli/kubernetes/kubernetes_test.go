package kubernetes

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// namespace stands in for the Kubernetes API. test/e2e/kubernetes uses the real one.
type namespace struct {
	objects     map[string]object
	unreachable bool
	losesWrites bool // a write takes effect, but its response is lost
	missesOnce  bool // the next read finds nothing, as if another caller created the object right after it
}

func newNamespace() (*namespace, *apiClient) {
	n := &namespace{objects: map[string]object{}}
	return n, &apiClient{http: &http.Client{Transport: n}, namespaceURL: "https://kubernetes"}
}

func (n *namespace) RoundTrip(r *http.Request) (*http.Response, error) {
	if n.unreachable {
		return nil, errors.New("connection refused")
	}

	name := path.Base(r.URL.Path)
	_, exists := n.objects[name]
	w := httptest.NewRecorder()
	switch {
	case r.Method == http.MethodGet:
		if !exists || n.missesOnce {
			w.WriteHeader(http.StatusNotFound)
		}
		n.missesOnce = false
	case exists && !r.URL.Query().Has("force"):
		w.WriteHeader(http.StatusConflict)
	default:
		var o object
		if err := json.NewDecoder(r.Body).Decode(&o); err != nil {
			return nil, err
		}
		n.objects[name] = o
		if n.losesWrites {
			return nil, errors.New("connection reset")
		}
	}

	err := json.NewEncoder(w).Encode(n.objects[name])
	return w.Result(), err
}

func emptyVolume(t *testing.T, pod string) volume {
	return volume{statefulSet: "meta", pod: pod, dir: t.TempDir()}
}

func wantApproval(t *testing.T, api *apiClient, v volume, want bool) {
	t.Helper()
	outcome := testkit.Must(v.recordCreation(t.Context(), api))(t)
	if got := consensus.IsCreationApproved(v.dir); got != want {
		t.Fatalf("approval of %s = %t, want %t: %s", v.pod, got, want, outcome)
	}
}

func TestRecord_ApprovesOneVolume(t *testing.T) {
	n, api := newNamespace()
	wantApproval(t, api, emptyVolume(t, "meta-4"), false)

	first := emptyVolume(t, "meta-0")
	wantApproval(t, api, first, true)
	wantApproval(t, api, first, true)
	wantApproval(t, api, emptyVolume(t, "meta-0"), false)

	n.missesOnce = true
	wantApproval(t, api, emptyVolume(t, "meta-0"), false)
}

func TestRecord_ResumesInterruptedInstallation(t *testing.T) {
	n, api := newNamespace()
	v := emptyVolume(t, "meta-0")
	for _, fault := range []*bool{&n.unreachable, &n.losesWrites} {
		*fault = true
		_, err := v.recordCreation(t.Context(), api)
		if err == nil || consensus.IsCreationApproved(v.dir) {
			t.Fatalf("error = %v, want an error and no approval without a confirmed record", err)
		}
		*fault = false
	}

	wantApproval(t, api, v, true)
}

func TestRecord_MemberRestoresMissingRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := emptyVolume(t, "meta-2")
		s := testkit.Must(stave.Start(t.Context(), stave.Config{Dir: member.dir}))(t)
		testkit.NoError(t, s.Close())

		n, api := newNamespace()
		n.unreachable = true
		wantApproval(t, api, member, false)

		n.unreachable = false
		wantApproval(t, api, member, false)
		wantApproval(t, api, emptyVolume(t, "meta-0"), false)
	})
}

func newIssuer() issuer {
	return issuer{
		statefulSet: "meta",
		replicas:    3,
		services:    []string{"meta.prod.svc"},
		clients:     []string{"app"},
		days:        30,
	}
}

func (n *namespace) credentials(t *testing.T, secret string) *tlscreds.Credentials {
	t.Helper()
	dir := t.TempDir()
	testkit.NoError(t, writeFiles(n.objects[secret], dir, leafFiles))
	return testkit.Must(tlscreds.Open(tlscreds.Files(certs.InDir(dir))))(t)
}

func TestCerts_IdentifyOneOwner(t *testing.T) {
	n, api := newNamespace()
	testkit.NoError(t, newIssuer().renew(t.Context(), api))

	node := n.credentials(t, "meta-node-2")
	if !slices.Equal(node.Nodes(), []string{"meta-2"}) {
		t.Errorf("the node certificate identifies %v, want meta-2", node.Nodes())
	}
	if problem := node.Problem("meta.prod.svc:7401", "meta-2.meta.prod.svc:7401"); problem != "" {
		t.Error(problem)
	}

	client := n.credentials(t, "meta-client-app")
	if client.Name() != "app" || len(client.Nodes()) > 0 {
		t.Errorf("the client has the %s for nodes %v", client, client.Nodes())
	}
}

func TestCerts_KeepTheCA(t *testing.T) {
	n, api := newNamespace()
	n.losesWrites = true
	if err := newIssuer().renew(t.Context(), api); err == nil {
		t.Fatal("the interrupted attempt succeeded")
	}
	n.losesWrites = false
	ca := n.objects["meta-ca"].Data[certs.CertFile]

	previous := ""
	for range 2 {
		testkit.NoError(t, newIssuer().renew(t.Context(), api))
		issued := n.objects["meta-node-0"].Data
		if issued[certs.CAFile] != ca {
			t.Error("the CA has changed")
		}
		if issued[certs.CertFile] == previous {
			t.Error("the certificate was not renewed")
		}
		previous = issued[certs.CertFile]
	}
}

func TestCerts_RejectMissingOrForeignCA(t *testing.T) {
	other, otherAPI := newNamespace()
	testkit.NoError(t, newIssuer().renew(t.Context(), otherAPI))
	n, api := newNamespace()
	testkit.NoError(t, newIssuer().renew(t.Context(), api))
	ca := n.objects["meta-ca"]

	wantRejection := func() {
		t.Helper()
		err := newIssuer().renew(t.Context(), api)
		if err == nil || !strings.Contains(err.Error(), "restore that Secret") {
			t.Errorf("error = %v, want advice to restore the CA", err)
		}
	}

	delete(n.objects, "meta-ca")
	wantRejection()
	n.objects["meta-ca"] = other.objects["meta-ca"]
	wantRejection()

	n.objects["meta-ca"] = ca
	testkit.NoError(t, newIssuer().renew(t.Context(), api))
}
