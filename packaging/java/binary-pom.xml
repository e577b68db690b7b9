<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>klamm</groupId>
  <artifactId>klamm-linux-@ARCHITECTURE@</artifactId>
  <version>@VERSION@</version>
  <description>The klamm binary for klamm-junit</description>
  <licenses>
    <license><name>Apache-2.0</name></license>
  </licenses>
</project>
