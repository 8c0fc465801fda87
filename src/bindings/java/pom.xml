<?xml version="1.0" encoding="UTF-8"?>
<!-- Describes the jar to Maven and Gradle. The script `package` builds it, and fills in the version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ordain</groupId>
  <artifactId>ordain</artifactId>
  <version>@VERSION@</version>
  <name>Ordain</name>
  <description>Client for Ordain, a fault-tolerant sequencer for distributed transactions</description>
  <licenses>
    <license>
      <name>Apache-2.0</name>
    </license>
  </licenses>
</project>
