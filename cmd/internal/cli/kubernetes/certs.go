package kubernetes

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
)

const (
	day        = 24 * time.Hour
	caValidity = 3650 * day
)

// These maps give the file name for each key of a Secret.
var (
	caFiles   = map[string]string{certs.CertFile: certs.CAFile, certs.KeyFile: certs.CAKeyFile}
	leafFiles = map[string]string{certs.CAFile: certs.CAFile, certs.CertFile: certs.CertFile, certs.KeyFile: certs.KeyFile}
)

// issuer maintains the certificates of one StatefulSet.
type issuer struct {
	statefulSet string
	replicas    int
	services    []string // the DNS names of the headless Service
	clients     []string
	days        int
}

// leaf describes the certificate of a node or client.
type leaf struct {
	secret object
	name   string
	isNode bool
}

func certsCommand(inv *command.Invocation) *cobra.Command {
	var i issuer
	c := &cobra.Command{
		Use: "certs STATEFULSET", Short: "Create a CA once, and renew the certificates in Secrets",
		Annotations: command.WorksOffline(),
		Long: `Issue new certificates into the Secrets STATEFULSET-node-N and STATEFULSET-client-NAME. The CA
is in the Secret STATEFULSET-ca, which is created only if none of these Secrets exists. A
certificate of another CA is never replaced.`,
		Example: "  stave kubernetes certs stave --services stave.prod.svc --clients admin,app",
		RunE: func(c *cobra.Command, args []string) error {
			if i.days < 1 || i.days > 3650 {
				return command.Usagef("invalid --days %d: must be between 1 and 3650", i.days)
			}
			api, err := connect(inv)
			if err != nil {
				return command.Localf("%w", err)
			}

			i.statefulSet = args[0]
			if err := i.renew(c.Context(), api); err != nil {
				return command.Localf("%w", err)
			}
			inv.Notice("issued %s", plural.Count(len(i.leaves()), "certificate"))
			return nil
		},
	}

	c.Flags().IntVar(&i.replicas, "replicas", 3, "number of pods")
	c.Flags().StringSliceVar(&i.services, "services", nil, "DNS names of the headless Service")
	c.Flags().StringSliceVar(&i.clients, "clients", nil, "principals that get a client certificate")
	c.Flags().IntVar(&i.days, "days", 365, "validity period of the certificates in days")
	return c
}

func (i issuer) secret(suffix string) object {
	secret := newObject("Secret", i.statefulSet, suffix)
	secret.Type = "kubernetes.io/tls"
	return secret
}

func (i issuer) leaves() []leaf {
	var leaves []leaf
	for n := range i.replicas {
		pod := fmt.Sprintf("%s-%d", i.statefulSet, n)
		leaves = append(leaves, leaf{secret: i.secret(fmt.Sprint("-node-", n)), name: pod, isNode: true})
	}
	for _, name := range i.clients {
		leaves = append(leaves, leaf{secret: i.secret("-client-" + name), name: name})
	}
	return leaves
}

// renew issues all certificates. It is safe to interrupt and to repeat.
func (i issuer) renew(ctx context.Context, api *apiClient) error {
	if err := i.checkSameCA(ctx, api); err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "stave-certs")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // the pod's file system is deleted anyway

	if err := i.loadOrCreateCA(ctx, api, dir); err != nil {
		return err
	}

	for _, l := range i.leaves() {
		issued, err := i.issue(dir, l)
		if err != nil {
			return fmt.Errorf("issue the certificate of %s: %w", l.name, err)
		}
		if err := readFiles(l.secret, issued, leafFiles); err != nil {
			return err
		}
		if err := api.put(ctx, l.secret); err != nil {
			return err
		}
	}
	return nil
}

// checkSameCA returns an error if a renewal would change the CA of a certificate. A missing CA does not prove
// that the cluster is new, and another CA would lock out every client that has a copy of its certificate.
func (i issuer) checkSameCA(ctx context.Context, api *apiClient) error {
	ca, err := api.get(ctx, i.secret("-ca"))
	caMissing := errors.Is(err, errNotFound)
	if err != nil && !caMissing {
		return err
	}

	for _, l := range i.leaves() {
		stored, err := api.get(ctx, l.secret)
		if errors.Is(err, errNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if caMissing || stored.Data[certs.CAFile] != ca.Data[certs.CertFile] {
			return fmt.Errorf("the CA of the Secret %s is not in the Secret %s-ca: restore that Secret, "+
				"or replace the CA as described in docs/runbooks/kubernetes.md",
				l.secret.Metadata.Name, i.statefulSet)
		}
	}
	return nil
}

// loadOrCreateCA writes the cluster's CA to dir.
func (i issuer) loadOrCreateCA(ctx context.Context, api *apiClient, dir string) error {
	issue := certs.Issue{Dir: dir, ValidFor: caValidity}
	if err := issue.CA(); err != nil {
		return err
	}
	candidate := i.secret("-ca")
	if err := readFiles(candidate, dir, caFiles); err != nil {
		return err
	}

	stored, err := api.createOnce(ctx, candidate)
	if err != nil {
		return err
	}
	return writeFiles(stored, dir, caFiles)
}

// issue signs a certificate with the CA in caDir, and returns the certificate's directory.
func (i issuer) issue(caDir string, l leaf) (string, error) {
	issue := certs.Issue{Dir: caDir, ValidFor: time.Duration(i.days) * day}
	if !l.isNode {
		return issue.Client(l.name)
	}

	hosts := slices.Clone(i.services)
	for _, service := range i.services {
		hosts = append(hosts, l.name+"."+service)
	}
	return issue.Node(l.name, hosts)
}

// readFiles copies files from a directory into a Secret.
func readFiles(secret object, dir string, files map[string]string) error {
	for key, name := range files {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		secret.Data[key] = base64.StdEncoding.EncodeToString(data)
	}
	return nil
}

// writeFiles copies files from a Secret into a directory.
func writeFiles(secret object, dir string, files map[string]string) error {
	for key, name := range files {
		data, err := base64.StdEncoding.DecodeString(secret.Data[key])
		if err != nil {
			return fmt.Errorf("decode %s of the Secret %s: %w", key, secret.Metadata.Name, err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}
