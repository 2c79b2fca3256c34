package staveflag

import (
	"flag"
	"math"

	"github.com/stavedb/stave/internal/base/configerr"
)

// setting is one flag.
type setting struct {
	name string
	// field is what the errors of the configuration call the setting, if they mention it.
	field configerr.Field
	value flag.Value
	usage string
}

func (f *Flags) nodeSettings() []setting {
	node := &f.cfg.Node
	return []setting{
		{
			name: configFlag, value: text(&f.file),
			usage: "path to a TOML configuration file that can set any of these flags",
		},
		{name: "id", field: "ID", value: text(&node.ID), usage: "unique ID of this node in the cluster"},
		{name: "data-dir", field: "Dir", value: text(&node.Dir), usage: "path to the data directory"},
	}
}

func (f *Flags) addressSettings() []setting {
	node := &f.cfg.Node
	return []setting{
		{
			name: "raft-addr", field: "RaftAddr", value: text(&node.RaftAddr),
			usage: "HOST:PORT to listen on for peer traffic",
		},
		{
			name: "api-addr", field: "APIAddr", value: text(&node.APIAddr),
			usage: "HOST:PORT to listen on for gRPC client traffic",
		},
		{
			name: "http-addr", field: "HTTPAddr", value: text(&node.HTTPAddr),
			usage: "HOST:PORT to listen on for HTTP traffic: JSON API, health probes and metrics",
		},
		{
			name:  "advertise-raft",
			field: "AdvertiseRaft",
			value: text(&node.AdvertiseRaft),
			usage: "HOST:PORT to advertise to the rest of the cluster (default: the node's entry in --initial-cluster, or --raft-addr)",
		},
		{
			name: "moved-from", field: "MovedFrom", value: text(&node.MovedFrom),
			usage: "previous --advertise-raft of a member that has moved, or \"any\" if its address changes at every start",
		},
		{
			name: "advertise-api", field: "AdvertiseAPI", value: text(&node.AdvertiseAPI),
			usage: "HOST:PORT to advertise to gRPC clients (default: --api-addr)",
		},
		{
			name: "advertise-http", field: "AdvertiseHTTP", value: text(&node.AdvertiseHTTP),
			usage: "HOST:PORT to advertise to HTTP clients (default: --http-addr)",
		},
	}
}

func (f *Flags) membershipSettings() []setting {
	node := &f.cfg.Node
	return []setting{
		{
			name: "initial-cluster", field: "Peers", value: list{target: &f.cluster},
			usage: "initial cluster members and their Raft addresses for bootstrapping, as ID=HOST:PORT,...",
		},
		{
			name: "require-existing", value: boolean(&node.RequireExisting),
			usage: "exit if the data directory is empty, and neither --initial-cluster nor --join is set (always on with --id)",
		},
		{
			name: "join", field: "Join", value: list{target: &node.Join},
			usage: "API addresses (HOST:PORT,...) of an existing cluster to join, instead of --initial-cluster; " +
				"a new node adds itself (with TLS, an operator adds it) and becomes a voter after it has been ready for 10s",
		},
		{
			name: "non-voter", field: "NonVoter", value: boolean(&node.NonVoter),
			usage: "with --join, remain a non-voting member that serves reads and does not participate in elections",
		},
	}
}

func (f *Flags) securitySettings() (settings []setting) {
	f.certs.Define(func(target *string, name, usage string) {
		settings = append(settings, setting{name: name, value: text(target), usage: usage})
	})

	node := &f.cfg.Node
	return append(settings, []setting{
		{
			name:  "initial-operator",
			field: "InitialOperators",
			value: list{target: &node.InitialOperators},
			usage: "common name of a client certificate that gets the operator role when the cluster is created (can be repeated)",
		},
		{
			name: "insecure", field: "Insecure", value: boolean(&node.Insecure),
			usage: "accept remote connections without TLS; anyone who can connect can read, change and delete all data",
		},
		{
			name: "http-hosts", field: "HTTPHosts", value: list{target: &node.HTTPHosts},
			usage: "additional host names accepted in the Host header when TLS is off; IP addresses are always accepted",
		},
		{
			name:  "audit-log",
			field: "AuditLog",
			value: text(&f.auditLog),
			usage: "path to the audit log, with one JSON line per denial, drop, and change by an admin or operator (- for standard output)",
		},
	}...)
}

func (f *Flags) backupSettings() []setting {
	node := &f.cfg.Node
	return []setting{
		{
			name: "backup-to", field: "Backup.Dir", value: text(&f.backup.to),
			usage: "directory or s3://BUCKET/PREFIX for periodic backups, which one node writes; must be the same on all nodes",
		},
		{
			name: "backup-interval", field: "Backup.Interval", value: duration(&f.backup.interval),
			usage: "interval between backups, at least 1m",
		},
		{
			name: "backup-retention", field: "Backup.Retention", value: duration(&f.backup.retention),
			usage: "minimum age at which a backup is deleted (0 keeps all)",
		},
		{
			name: "await-restore", value: boolean(&node.AwaitRestore),
			usage: "create a cluster that serves no application until a snapshot is restored; an existing cluster ignores it",
		},
	}
}

func (f *Flags) tuningSettings() []setting {
	node := &f.cfg.Node
	return []setting{
		{
			name: "quota-bytes", field: "QuotaBytes", value: size(&node.QuotaBytes),
			usage: "maximum state size that this node can hold, such as 1GiB; " +
				"the smallest value among voters is the default quota (0 derives it from the node's memory and volume)",
		},
		{
			name: "max-in-flight-bytes", field: "MaxInFlightBytes", value: size(&node.MaxInFlightBytes),
			usage: "maximum bytes of unreplicated commands that a leader accepts (0 defaults to 32 MiB)",
		},
		{
			name:  "max-requests-per-second",
			field: "MaxRequestsPerSecond",
			value: count(&node.MaxRequestsPerSecond, "int", math.MaxInt),
			usage: "maximum requests per second to this node per principal, or per address when TLS is off (0 is unlimited)",
		},
		{
			name:  "heartbeat-timeout",
			field: "HeartbeatTimeout",
			value: duration(&node.HeartbeatTimeout),
			usage: "time to wait for the leader or for votes, and before a leader without a quorum steps down (0 defaults to 500ms)",
		},
		{
			name: "snapshot-threshold", value: count(&node.SnapshotThreshold, "uint64", math.MaxUint64),
			usage: "number of commands that trigger a snapshot (0 defaults to a limit that grows with the state)",
		},
		{
			name: "snapshot-interval", field: "SnapshotInterval", value: duration(&node.SnapshotInterval),
			usage: "interval between checks of --snapshot-threshold (0 defaults to 10s)",
		},
		{
			name: "disable-leader-balancing", field: "DisableLeaderBalancing", value: boolean(&node.DisableLeaderBalancing),
			usage: "do not return bucket leadership to the preferred replicas automatically; set it on all nodes",
		},
	}
}

func (f *Flags) loggingSettings() []setting {
	return []setting{
		{name: "log-level", value: text(&f.logLevel), usage: "log level: debug, info, warn or error"},
		{name: "log-format", value: text(&f.logFormat), usage: "log format: text or json"},
		{
			name: "pprof", value: boolean(&f.pprof),
			usage: "enable runtime profiling data at /debug/pprof on the HTTP port",
		},
	}
}

func (f *Flags) zooKeeperSettings() []setting {
	zk := &f.cfg.Node.ZooKeeper
	return []setting{
		{
			name: "zookeeper-addr", field: "ZooKeeper.Addr", value: text(&zk.Addr),
			usage: "HOST:PORT to listen on for ZooKeeper clients (default: disabled)",
		},
		{
			name: "zookeeper-plaintext", field: "ZooKeeper.Plaintext", value: boolean(&zk.Plaintext),
			usage: "accept ZooKeeper clients without TLS, even from other machines; only znode ACLs then restrict access",
		},
		{
			name: "zookeeper-jaas-file", field: "ZooKeeper.JAASFile", value: text(&zk.JAASFile),
			usage: "JAAS file whose Server section lists the users for SASL DIGEST-MD5; it is reloaded when it changes",
		},
		{
			name:  "advertise-zookeeper",
			field: "ZooKeeper.Advertise",
			value: text(&zk.Advertise),
			usage: "HOST:PORT to publish in /zookeeper/config, which Curator clients follow; before 5.6, they drop their chroot " +
				"(default: none)",
		},
		{
			name: "zookeeper-tls-addr", field: "ZooKeeper.TLSAddr", value: text(&zk.TLSAddr),
			usage: "HOST:PORT of a second port for ZooKeeper clients, which always uses TLS (default: disabled)",
		},
		{
			name: "zookeeper-tls-cert", field: "ZooKeeper.TLS", value: text(&f.zookeeperCerts.Cert),
			usage: "certificate that ZooKeeper clients see, from any CA (default: the node's certificate and CA)",
		},
		{name: "zookeeper-tls-key", value: text(&f.zookeeperCerts.Key), usage: "private key for --zookeeper-tls-cert"},
		{
			name: "zookeeper-tls-ca", field: "ZooKeeper.TLS.Files().CA", value: text(&f.zookeeperCerts.CA),
			usage: "with --zookeeper-tls-cert, the CAs of ZooKeeper clients",
		},
		{
			name:  "zookeeper-allow-anonymous",
			field: "ZooKeeper.AllowAnonymous",
			value: boolean(&zk.AllowAnonymous),
			usage: "with --zookeeper-tls-cert and no CA, accept clients that do not authenticate; only znode ACLs then restrict access",
		},
		{
			name: "zookeeper-require-auth", field: "ZooKeeper.RequireAuth", value: boolean(&zk.RequireAuth),
			usage: "deny ZooKeeper clients that have not authenticated with SASL, with a certificate or as a superuser",
		},
		{
			name: "zookeeper-superuser", field: "ZooKeeper.Superusers", value: list{target: &zk.Superusers, isLiteral: true},
			usage: "identity to which znode ACLs do not apply, as sasl:USER, x509:SUBJECT or digest:USER:HASH (can be repeated)",
		},
		{
			name:  "zookeeper-four-letter-words",
			field: "ZooKeeper.FourLetterWords",
			value: list{target: &zk.FourLetterWords},
			usage: "commands that reveal sessions or paths to anyone who can connect: cons, dump, wchc, wchp or * (default: none)",
		},
		{
			name: "zookeeper-min-session-timeout", field: "ZooKeeper.MinSessionTimeout", value: duration(&zk.MinSessionTimeout),
			usage: "shortest session timeout that a ZooKeeper client can negotiate (0 defaults to 1s)",
		},
		{
			name: "zookeeper-max-session-timeout", field: "ZooKeeper.MaxSessionTimeout", value: duration(&zk.MaxSessionTimeout),
			usage: "longest session timeout that a ZooKeeper client can negotiate (0 defaults to 10m)",
		},
		{
			name:  "zookeeper-container-retention",
			field: "ZooKeeper.ContainerRetention",
			value: duration(&zk.ContainerRetention),
			usage: "time to keep a container znode after its last child is deleted (0 defaults to 24h)",
		},
	}
}

func (f *Flags) tabletSettings() []setting {
	server := &f.cfg.Tablet
	return []setting{
		{
			name: "server-id", field: "Tablet.ID", value: count(&server.ID, "int32", math.MaxInt32),
			usage: "unique number of this tablet server in the cluster",
		},
		{name: "tablet-dir", field: "Tablet.Dir", value: text(&server.Dir), usage: "path to the directory of the rows"},
		{
			name: "tablet-addr", field: "Addr", value: text(&f.cfg.Addr),
			usage: "HOST:PORT to listen on for rows and their replication",
		},
		{
			name: "advertise-tablet", field: "Tablet.Addr", value: text(&server.Addr),
			usage: "HOST:PORT to advertise in routes (default: --tablet-addr)",
		},
		{name: "rack", value: text(&server.Rack), usage: "failure domain of this server; set it on all servers, or on none"},
		{
			name: "adopt-from", field: "AdoptFrom", value: text(&server.AdoptFrom),
			usage: "ID of the lost Raft group that last used --tablet-dir, after a recovery",
		},
		{
			name: "tablet-ttl", field: "TTL", value: duration(&server.TTL),
			usage: "time after which the buckets of a failed server get other leaders (0 defaults to 10s)",
		},
		{
			name: "max-lag", field: "MaxLag", value: duration(&server.MaxLag),
			usage: "time after which a follower that is behind leaves the ISR (0 defaults to half of --tablet-ttl)",
		},
		{
			name: "drain-timeout", field: "DrainTimeout", value: duration(&server.DrainTimeout),
			usage: "time limit for handing the buckets over at a shutdown (0 defaults to 5s)",
		},
		{
			name: "reserve-bytes", field: "ReserveBytes", value: size(&server.ReserveBytes),
			usage: "free space on the volume of --tablet-dir at which rows are rejected (0 derives it from the volume)",
		},
	}
}
