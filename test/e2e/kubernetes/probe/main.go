// Command probe is the application that the Kubernetes test runs next to Stave. Without arguments, it only waits
// for a signal, so that its image can serve as the pause image.
package main

import (
	"archive/zip"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/zookeeper/sasl"
	"github.com/stavedb/stave/internal/zookeeper/zkmigrate"
)

func main() {
	if len(os.Args) == 1 {
		stop := make(chan os.Signal, 1)
		signal.Notify(stop, syscall.SIGTERM)
		<-stop
		return
	}
	commands := map[string]func([]string) error{
		"write": write, "s3": s3, "scrape": scrape, "znode": znode, "login": login, "pack": pack, "unpack": unpack,
	}
	command, ok := commands[os.Args[1]]
	if !ok {
		log.Fatalf("unknown subcommand %q", os.Args[1])
	}
	if err := command(os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

// write ENDPOINT puts new keys through one client, and prints the outcome of each write.
func write(args []string) error {
	c, err := client.New(args, client.WithCertsDir("/certs"), client.WithFollowRestore())
	if err != nil {
		return err
	}

	for i := 0; ; i++ {
		key := fmt.Sprint("probe/", i)
		start := time.Now()
		if revision, err := c.Put(context.Background(), key, []byte(key)); err != nil {
			fmt.Println("failed", key, err)
		} else {
			fmt.Println("acknowledged", key, uint64(revision), int64(time.Since(start)))
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// s3 ACCESS-KEY serves the bucket "backups" to callers with that key.
func s3(args []string) error {
	store := s3mem.New()
	if err := store.CreateBucket("backups"); err != nil {
		return err
	}
	server := gofakes3.New(store).Server()
	return http.ListenAndServe(":9000", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.Contains(r.Header.Get("Authorization"), "Credential="+args[0]+"/") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		server.ServeHTTP(w, r)
	}))
}

// pack DIR writes an archive of a directory to standard output.
func pack(args []string) error {
	archive := zip.NewWriter(os.Stdout)
	if err := archive.AddFS(os.DirFS(args[0])); err != nil {
		return err
	}
	return archive.Close()
}

// unpack DIR extracts the output of pack from standard input.
func unpack(args []string) error {
	data, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	archive, err := zip.NewReader(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		return err
	}
	return os.CopyFS(args[0], archive)
}

func tlsConfig(dir, serverName string) (*tls.Config, error) {
	cert, err := tls.LoadX509KeyPair(dir+"/tls.crt", dir+"/tls.key")
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(dir + "/ca.crt")
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	cfg := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: roots, ServerName: serverName}
	return cfg, nil
}

// scrape IP SERVER-NAME prints a pod's certificate, encoded as in a Secret, and its metrics.
func scrape(args []string) error {
	cfg, err := tlsConfig("/metrics", args[1])
	if err != nil {
		return err
	}

	c := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{TLSClientConfig: cfg}}
	r, err := c.Get("https://" + net.JoinHostPort(args[0], "7501") + "/metrics")
	if err != nil {
		return err
	}
	defer r.Body.Close()

	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: r.TLS.PeerCertificates[0].Raw})
	fmt.Println(base64.StdEncoding.EncodeToString(cert))
	_, err = io.Copy(os.Stdout, r.Body)
	return err
}

// znode HOST tls|plaintext creates a znode.
func znode(args []string) error {
	cfg, err := tlsConfig("/certs", args[0])
	if err != nil {
		return err
	}

	dial := net.DialTimeout
	if args[1] == "tls" {
		dial = func(network, addr string, _ time.Duration) (net.Conn, error) { return tls.Dial(network, addr, cfg) }
	}

	c, _, err := zk.Connect(args[:1], 10*time.Second, zk.WithDialer(dial))
	if err != nil {
		return err
	}
	defer c.Close()

	_, err = c.Create("/probe", nil, zk.FlagSequence, zk.WorldACL(zk.PermAll))
	return err
}

// login HOST USER PASSWORD authenticates with SASL.
func login(args []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	user := &sasl.Login{User: args[1], Password: args[2]}
	c, err := zkmigrate.DialZooKeeper(ctx, args[:1], zkmigrate.Credentials{SASL: user})
	if err != nil {
		return err
	}

	c.Close()
	return nil
}
