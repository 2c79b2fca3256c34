package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/certs"
)

// Default validity of certificates, in days.
const (
	caDays   = 3650
	certDays = 365
)

// certFlags name the certificate of this program.
type certFlags struct {
	dir   string
	files certs.Files // each replaces the file in dir
}

func (f *certFlags) define(s *pflag.FlagSet) {
	s.StringVar(&f.dir, "certs-dir", "", "directory with ca.crt, tls.crt and tls.key, as 'stave cert' makes it (STAVE_CERTS_DIR)")
	s.StringVar(&f.files.CA, "tls-ca", "", "file of the trusted authorities; default ca.crt in --certs-dir (STAVE_TLS_CA)")
	s.StringVar(&f.files.Cert, "tls-cert", "", "file of the certificate; default tls.crt in --certs-dir (STAVE_TLS_CERT)")
	s.StringVar(&f.files.Key, "tls-key", "", "file of its private key; default tls.key in --certs-dir (STAVE_TLS_KEY)")
}

// locate returns the files that the flags name, and false if none is set.
func (f *certFlags) locate() (certs.Files, bool, error) {
	if f.dir == "" && f.files == (certs.Files{}) {
		return certs.Files{}, false, nil
	}
	out := certs.InDir(f.dir)
	for _, file := range []struct {
		flag        string
		given, name *string
	}{{"--tls-ca", &f.files.CA, &out.CA}, {"--tls-cert", &f.files.Cert, &out.Cert}, {"--tls-key", &f.files.Key, &out.Key}} {
		if *file.given != "" {
			*file.name = *file.given
		} else if f.dir == "" {
			return out, false, usagef("%s is not set, and neither is --certs-dir", file.flag)
		}
	}
	return out, true, nil
}

// issueFlags are the flags of the verbs that issue certificates.
type issueFlags struct {
	dir       string
	days      int
	overwrite bool
}

func (f *issueFlags) command(c *cobra.Command, days int, run func(certs.Issue, []string) error) *cobra.Command {
	c.Flags().StringVar(&f.dir, "dir", "certs", "directory of the authority; each node and client gets one in it")
	c.Flags().IntVar(&f.days, "days", days, "how long the certificate is valid")
	c.Flags().BoolVar(&f.overwrite, "overwrite", false, "replace what is there")
	c.RunE = func(_ *cobra.Command, args []string) error {
		if f.days < 1 || f.days > 36500 {
			return usagef("--days %d: want 1 to 36500", f.days)
		}
		err := run(certs.Issue{Dir: f.dir, ValidFor: time.Duration(f.days) * 24 * time.Hour, Overwrite: f.overwrite}, args)
		switch {
		case errors.Is(err, fs.ErrExist):
			warning := ""
			if c.Name() == "ca" {
				warning = ": every certificate that this authority signed is refused from then on"
			}
			return local("%w: use what is there, or replace it with --overwrite%s", err, warning)
		case errors.Is(err, fs.ErrNotExist):
			return local("%w: 'stave cert ca' makes the authority, and --dir names its directory", err)
		case err != nil:
			return local("%w", err)
		}
		return nil
	}
	return c
}

func (a *app) certCommand() *cobra.Command {
	c := noun("cert", "Make the certificates of nodes and clients", a.certCA(), a.certNode(), a.certClient())
	c.Long = `Make the certificates of nodes and clients, on one machine, in the directory "certs":

  stave cert ca                          once: the authority, which signs the others
  stave cert node n1 10.0.0.1            for each node, with the addresses clients use
  stave cert client alice                for each person and program

Each gets a directory of its own, which is copied to where it is used and named there
with --certs-dir or STAVE_CERTS_DIR. Nodes and clients read files that changed without a
restart. Certificates of another origin serve as well: see docs/guides/security.md.`
	return c
}

// made is the JSON of an issued certificate.
type made struct {
	Directory string `json:"directory"`
	Ends      string `json:"ends"`
}

// showMade prints the directory of new files, and the next steps.
func (a *app) showMade(dir string, ends time.Time, text string, args ...any) error {
	day := ends.UTC().Format(time.DateOnly)
	if a.json() {
		return a.show(made{dir, day}, nil)
	}
	return a.print(fmt.Sprintf("Made %s, valid until %s. %s\n", dir, day, fmt.Sprintf(text, args...)))
}

func (a *app) certCA() *cobra.Command {
	return new(issueFlags).command(&cobra.Command{
		Use: "ca", Short: "Make the authority that signs the other certificates",
		Long: `Make the authority that signs the other certificates. Nodes and clients trust who has
a certificate of it. Its key, ca.key, belongs on no host of the cluster: anyone who has it can
make a certificate for anybody. With --overwrite all others have to be made again.`,
		Example: "  stave cert ca",
	}, caDays, func(i certs.Issue, _ []string) error {
		if err := i.CA(); err != nil {
			return err
		}
		return a.showMade(i.Dir, time.Now().Add(i.ValidFor), `Keep %s to yourself: it signs certificates for anybody.
Next, for each node:
  stave cert node ID ADDRESS...`, filepath.Join(i.Dir, certs.CAKeyFile))
	})
}

func (a *app) certNode() *cobra.Command {
	return new(issueFlags).command(&cobra.Command{
		Use: "node ID [ADDRESS...]", Short: "Make the certificate of a node",
		Long: `Make the certificate of a node, for the IP addresses and host names by which clients
reach it, without ports; localhost is always one of them. '*.stave.internal' stands for
all names in a domain. Other nodes go by the id, so that its raft address may change.`,
		Example: "  stave cert node n1 10.0.0.1 stave-1.internal",
	}, certDays, func(i certs.Issue, args []string) error {
		dir, err := i.Node(args[0], args[1:])
		return a.showIssued(dir, err, `Copy it to the host of %[2]s, where only the user that runs the node may read it:
  scp -r %[1]s HOST:/etc/stave/certs
  stave server --id %[2]s --certs-dir /etc/stave/certs ...`, dir, args[0])
	})
}

func (a *app) certClient() *cobra.Command {
	return new(issueFlags).command(&cobra.Command{
		Use: "client NAME", Short: "Make the certificate of a person or program",
		Example: "  stave cert client alice",
	}, certDays, func(i certs.Issue, args []string) error {
		dir, err := i.Client(args[0])
		return a.showIssued(dir, err, `Here, or where it is copied to:
  export STAVE_CERTS_DIR=%s`, dir)
	})
}

func (a *app) showIssued(dir string, err error, text string, args ...any) error {
	if err != nil {
		return err
	}
	c, err := certs.Open(certs.InDir(dir))
	if err != nil {
		return err
	}
	return a.showMade(dir, c.Expiry(), text, args...)
}
