<!-- The jars of Apache Kafka that the tests run: the server and the tools. Nothing here is compiled. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>klamm</groupId>
  <artifactId>compat-apache-kafka</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <kafka.version>4.3.1</kafka.version>
    <!-- The SLF4J binding. The harness selects reload4j for Kafka 3.x. -->
    <logger.group>org.apache.logging.log4j</logger.group>
    <logger.artifact>log4j-slf4j-impl</logger.artifact>
    <logger.version>2.25.4</logger.version>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>${kafka.version}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-tools</artifactId>
      <version>${kafka.version}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-shell</artifactId>
      <version>${kafka.version}</version>
    </dependency>
    <!-- Without it the server logs nothing; the distribution ships it as well. -->
    <dependency>
      <groupId>${logger.group}</groupId>
      <artifactId>${logger.artifact}</artifactId>
      <version>${logger.version}</version>
    </dependency>
  </dependencies>
</project>
