# Stave in place of the ZooKeeper of Apache Fluss. For a release named stave, install Fluss's chart in the same
# namespace with these values:
#
#   configurationOverrides:
#     zookeeper.address: stave-0.stave:2181,stave-1.stave:2181,stave-2.stave:2181
#     zookeeper.client.retry-wait: 100ms
#
# By default, Fluss uses neither TLS nor SASL, so only the NetworkPolicy protects its znodes. If your network
# plugin does not enforce policies, set zookeeper.jaasSecret and turn off allowAnonymous.
zookeeper:
  enabled: true
  tls: false
  allowAnonymous: true
networkPolicy:
  enabled: true
  clients: # add your other applications, or they cannot connect
    - podSelector:
        matchLabels: {app.kubernetes.io/name: fluss}
