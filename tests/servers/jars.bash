# shellcheck disable=SC2034 # The scripts of the servers use it.
all_jars="${JARS:-$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../../target/servers/jars")}"

# fetch_jars DIR PARENT ARTIFACT...: puts the artifacts and all that they need into DIR/lib, once.
# Each is GROUP:ARTIFACT:VERSION. PARENT, which may be empty, is a POM that decides the versions of the libraries.
fetch_jars() {
    local dir="$1" parent="$2" each
    shift 2
    [ ! -e "$dir/complete" ] || return 0
    mkdir -p "$dir"
    {
        echo '<project><modelVersion>4.0.0</modelVersion>'
        echo '<groupId>test</groupId><artifactId>server</artifactId><version>1</version>'
        if [ -n "$parent" ]; then
            echo "<dependencyManagement><dependencies><dependency>$(coordinates "$parent")"
            echo '<type>pom</type><scope>import</scope></dependency></dependencies></dependencyManagement>'
        fi
        echo '<dependencies>'
        for each in "$@"; do echo "<dependency>$(coordinates "$each")</dependency>"; done
        echo '</dependencies></project>'
    } >"$dir/pom.xml"
    mvn -B -q -f "$dir/pom.xml" dependency:copy-dependencies -DoutputDirectory=lib -DincludeScope=runtime
    touch "$dir/complete"
}

coordinates() {
    local group artifact version
    IFS=: read -r group artifact version <<<"$1"
    echo "<groupId>$group</groupId><artifactId>$artifact</artifactId><version>$version</version>"
}
