<!-- The node has no route to Maven Central, so builds work only if Maven reads these settings. -->
<settings>
  <mirrors>
    <mirror>
      <id>debian</id>
      <mirrorOf>central</mirrorOf>
      <url>file:///usr/share/maven-repo</url>
    </mirror>
  </mirrors>
</settings>
