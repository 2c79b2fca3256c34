zookeeper.client.config-path: /etc/fluss/zookeeper-client.properties
