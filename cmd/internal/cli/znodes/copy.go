package znodes

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/zookeeper/sasl"
	"github.com/stavedb/stave/internal/zookeeper/zkmigrate"
)

func zookeeperCopy(inv *command.Invocation) *cobra.Command {
	var o zkmigrate.Options
	var files copyCredentialFiles
	c := &cobra.Command{
		Use: "copy FROM TO", Short: "Copy znodes from ZooKeeper to Stave",
		Long: `Copy znodes from ZooKeeper to Stave. FROM is zk://HOST:PORT[,HOST:PORT...],
and TO is stave://[HOST:PORT,...] with gRPC endpoints, which default to --endpoints.
Append a path to FROM to copy only that subtree. It keeps its path in the target.

Stop all clients first. The command fails if the source changes or has ephemeral znodes, if
the target has other znodes in the subtree, or if it has ZooKeeper sessions. It
verifies the result, and prints what it could not preserve. To resume an interrupted copy,
run the same command again. Do not start clients until it has succeeded.

The copy preserves versions, sequence counters, times and zxids. To return to ZooKeeper, use
'stave zookeeper export'.

The command also fails, before it writes anything, if a node does not accept a client that
connects as it does to ZooKeeper, or if a client may be unable to satisfy an ACL entry.

The command requires the operator role. The flags that start with --zookeeper apply
to ZooKeeper, and the other certificate flags to Stave. Unusable ZooKeeper addresses are
skipped. --timeout applies to connecting and to each request to Stave.`,
		Example: `  stave zookeeper copy zk://zk1:2181,zk2:2181/fluss stave://stave1:7401
  stave zookeeper copy zk://zk1:2181 stave:// --zookeeper-digest-file credentials.txt`,
		RunE: func(c *cobra.Command, args []string) error {
			from, to, err := parseCopyArgs(args[0], args[1])
			if err != nil {
				return err
			}

			o.Credentials, err = files.read()
			if err != nil {
				return err
			}

			o.Root = cmp.Or(from.path, "/")
			o.Progress = inv.NewProgress("znodes")
			return copyZnodes(c.Context(), inv, from, to, o)
		},
	}

	files.define(c.Flags())
	defineCheckOptions(c.Flags(), &o.CheckOptions)
	c.Flags().DurationVar(&o.Settle, "settle", 3*time.Second,
		"time for which the source must stay unchanged before anything is written")
	return c
}

// copyLocation is the source or target of a copy.
type copyLocation struct {
	zookeeper bool
	hosts     []string
	// path is the znode path in the URL, or empty if the URL has no path.
	path string
}

func parseCopyArgs(source, target string) (from, to copyLocation, err error) {
	from, err = parseCopyLocation("FROM", source)
	if err != nil {
		return from, to, err
	}

	to, err = parseCopyLocation("TO", target)
	if err != nil {
		return from, to, err
	}

	switch {
	case !from.zookeeper && to.zookeeper:
		err = command.Usagef("copying from Stave to ZooKeeper is not supported: roll back with 'stave zookeeper export'")
	case from.zookeeper == to.zookeeper:
		err = command.Usagef("FROM must start with zk:// and TO with stave://")
	case to.path != "" && to.path != cmp.Or(from.path, "/"):
		err = command.Usagef("TO has the path %s, but a subtree keeps its path: append the path to FROM", to.path)
	}
	return from, to, err
}

func parseCopyLocation(name, arg string) (l copyLocation, err error) {
	scheme, rest, _ := strings.Cut(arg, "://")
	hosts, path, _ := strings.Cut(rest, "/")
	l.zookeeper = scheme == "zk"
	if hosts != "" {
		l.hosts = strings.Split(hosts, ",")
	}

	path = strings.TrimSuffix(path, "/")
	if path != "" {
		l.path = "/" + path
	}

	copyable := znode.ValidPath(l.path) && !znode.IsZooKeeperPath(l.path)
	switch {
	case strings.Contains(hosts, "@"): // the message must not repeat the password
		return l, command.Usagef("%s must not contain credentials: use --zookeeper-digest-file or --zookeeper-jaas-file",
			name)
	case l.zookeeper && hosts == "", !l.zookeeper && !strings.HasPrefix(arg, "stave://"):
		return l, command.Usagef("%s is %q, want zk://HOST:PORT[/PATH] or stave://[HOST:PORT][/PATH]", name, arg)
	case l.path != "" && !copyable:
		return l, command.Usagef("%s has the path %q, want a valid znode path outside of /zookeeper", name, l.path)
	}
	return l, nil
}

// copyCredentialFiles holds the flags that secure the connection to ZooKeeper.
type copyCredentialFiles struct {
	digest string
	jaas   string
	ca     string
	cert   string
	key    string
}

func (f *copyCredentialFiles) define(flags *pflag.FlagSet) {
	flags.StringVar(&f.digest, "zookeeper-digest-file", "",
		"authenticate to ZooKeeper with the digest credentials in this file, one USER:PASSWORD per line")
	flags.StringVar(&f.jaas, "zookeeper-jaas-file", "",
		"authenticate to ZooKeeper with SASL DIGEST-MD5, as the user in the Client section of this JAAS file")
	flags.StringVar(&f.ca, "zookeeper-tls-ca", "", "connect to ZooKeeper with TLS, and trust the CAs in this PEM file")
	flags.StringVar(&f.cert, "zookeeper-tls-cert", "", "PEM file with the client certificate for ZooKeeper")
	flags.StringVar(&f.key, "zookeeper-tls-key", "", "PEM file with the private key of --zookeeper-tls-cert")
}

func (f *copyCredentialFiles) read() (c zkmigrate.Credentials, err error) {
	c.Digests, err = readDigestFile(f.digest)
	if err != nil {
		return c, err
	}
	c.SASL, err = readJAASFile(f.jaas)
	if err != nil {
		return c, command.Usagef("--zookeeper-jaas-file %s: %s", f.jaas, err)
	}
	c.TLS, err = f.readTLS()
	return c, err
}

// readTLS returns nil if the connection does not use TLS.
func (f *copyCredentialFiles) readTLS() (*tls.Config, error) {
	switch {
	case (f.cert == "") != (f.key == ""):
		return nil, command.Usagef("--zookeeper-tls-cert and --zookeeper-tls-key must be used together")
	case f.ca == "" && f.cert != "":
		return nil, command.Usagef("--zookeeper-tls-cert requires --zookeeper-tls-ca")
	case f.ca == "":
		return nil, nil
	}

	bundle, err := os.ReadFile(f.ca)
	if err != nil {
		return nil, command.Usagef("--zookeeper-tls-ca: %s", err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
	if ok := config.RootCAs.AppendCertsFromPEM(bundle); !ok {
		return nil, command.Usagef("--zookeeper-tls-ca: %s contains no PEM certificate", f.ca)
	}

	if f.cert != "" {
		pair, err := tls.LoadX509KeyPair(f.cert, f.key)
		if err != nil {
			return nil, command.Usagef("--zookeeper-tls-cert %s and --zookeeper-tls-key %s: %s", f.cert, f.key, err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func readJAASFile(name string) (*sasl.Login, error) {
	if name == "" {
		return nil, nil
	}

	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return sasl.ParseClientJAAS(string(text))
}

func readDigestFile(name string) (credentials []string, err error) {
	if name == "" {
		return nil, nil
	}

	data, err := os.ReadFile(name)
	if err != nil {
		return nil, command.Usagef("--zookeeper-digest-file: %s", err)
	}

	for i, line := range strings.Split(string(data), "\n") {
		line = strings.TrimSuffix(line, "\r")
		if strings.Contains(line, ":") {
			credentials = append(credentials, line)
		} else if line != "" {
			return nil, command.Usagef("--zookeeper-digest-file: line %d of %s is not USER:PASSWORD", i+1, name)
		}
	}
	return credentials, nil
}

func copyZnodes(ctx context.Context, inv *command.Invocation, from, to copyLocation, o zkmigrate.Options) error {
	if len(to.hosts) > 0 {
		inv.Endpoints = to.hosts
	}

	return inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
		connecting, cancel := inv.WithTimeout(ctx)
		defer cancel()

		zookeeper, err := zkmigrate.DialZooKeeper(connecting, from.hosts, o.Credentials)
		if err != nil {
			return err
		}
		defer zookeeper.Close()

		report, err := zkmigrate.ToStave(ctx, zookeeper, &zkmigrate.Stave{Client: conn.Client}, o)
		if err != nil {
			return err
		}
		return inv.Show(report, copyFacts(report))
	})
}

func copyFacts(r *zkmigrate.Report) *command.Grid {
	const shownZnodes = 20
	g := command.NewGrid()
	g.Add("verified znodes", r.Znodes)
	g.Add("verified bytes", r.Bytes)
	g.Add("written znodes", r.Written)
	for _, loss := range r.NotPreserved {
		g.Add("not preserved", loss.Message)
		for _, path := range loss.Znodes[:min(len(loss.Znodes), shownZnodes)] {
			g.Add(" ", "  "+path)
		}
		if more := len(loss.Znodes) - shownZnodes; more > 0 {
			g.Add(" ", fmt.Sprintf("  and %d more; run the command again with -o json to list them all", more))
		}
	}
	return g
}
