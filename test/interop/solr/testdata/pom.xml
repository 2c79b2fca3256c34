<?xml version="1.0" encoding="UTF-8"?>
<!-- The class path of a Solr node. The test framework has the Jetty launcher, and depends on solr-core. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>com.github.stavedb.interop</groupId>
  <artifactId>solr</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.solr</groupId>
      <artifactId>solr-test-framework</artifactId>
      <version>9.10.1</version>
    </dependency>
  </dependencies>
</project>
