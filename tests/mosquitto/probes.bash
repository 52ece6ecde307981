# shellcheck shell=bash
# The commands for the lines `#> COMMAND => OUTPUT` of the configurations beside this file.
# tests/flock/migration/from_mosquitto.rs runs them, first against mosquitto and then against a node.

outcome() {
    if ! "$@" 2>errors; then
        echo refused
    elif grep -qi 'denied\|not authorized' errors; then
        echo denied
    else
        echo ok
    fi
}

pub() { outcome mosquitto_pub -h 127.0.0.1 -q 1 "$@"; }

# Subscribes with a persistent session, and prints the messages that have waited since the last call.
sub() { outcome mosquitto_sub -h 127.0.0.1 -q 1 -c -i reader -E -F %t=%p "$@"; }

# Waits for as many messages as -C says.
get() { outcome mosquitto_sub -h 127.0.0.1 -q 1 -W 30 -F %t=%p "$@"; }

# Publishes over WebSocket, which mosquitto's clients lack before 2.1: ws PORT PATH USER TOPIC [CA]
ws() {
    outcome "$PYTHON" - "$@" <<'END'
import sys
from paho.mqtt.client import CallbackAPIVersion, Client

port, path, user, topic, *ca = sys.argv[1:]
client = Client(CallbackAPIVersion.VERSION2, transport="websockets", reconnect_on_failure=False)
client.ws_set_options(path)
client.username_pw_set(user, "secret")
if ca:
    client.tls_set(ca[0])
client.connect("127.0.0.1", int(port))
sent = client.publish(topic, "web", qos=1)
while not sent.is_published():
    assert client.loop() == 0
END
}

make_passwords() {
    mosquitto_passwd -b -c passwd ann secret
    for user in bob camera; do mosquitto_passwd -b passwd "$user" secret; done
    mosquitto_passwd -H sha512 -b -c old-passwd old secret
}

make_certificates() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -config request.cnf)
    printf '[req]\ndistinguished_name=name\n[name]\n' >request.cnf
    "${new[@]}" -subj /CN=authority -addext basicConstraints=critical,CA:true -addext keyUsage=keyCertSign,cRLSign \
        -keyout ca.key -out ca.crt
    for name in server ann bob; do
        "${new[@]}" -subj "/O=home/CN=$name" -addext subjectAltName=IP:127.0.0.1 -CA ca.crt -CAkey ca.key \
            -keyout "$name.key" -out "$name.crt"
    done
    printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n' >ca.cnf
    echo 01 >number && : >index
    openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key -revoke bob.crt
    openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key -gencrl -crldays 2 -out revoked.pem
}

# After make_certificates: a public root whose intermediate has certified the site and a stranger, and a device whose
# certificate has X.509 version 1 before OpenSSL 3.2.
make_chains() {
    local new=(openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -config request.cnf)
    "${new[@]}" -x509 -subj /CN=root -addext basicConstraints=CA:true -keyout root.key -out root.crt
    "${new[@]}" -x509 -subj /CN=public -addext basicConstraints=CA:true -CA root.crt -CAkey root.key \
        -keyout public.key -out public.crt
    for name in site stranger; do
        "${new[@]}" -x509 -subj "/CN=$name" -addext subjectAltName=IP:127.0.0.1 -CA public.crt -CAkey public.key \
            -keyout "$name.key" -out "$name.crt"
    done
    "${new[@]}" -new -subj /CN=lamp -keyout lamp.key | openssl x509 -req -CA ca.crt -CAkey ca.key -out lamp.crt
    cat site.crt public.crt >fullchain.pem
    cat ca.crt public.crt >mixed.pem
    cat mixed.pem root.crt >all.pem
    # The root has no hashed name, so OpenSSL does not find it.
    mkdir hashed && cp ca.crt public.crt hashed && openssl rehash hashed && cp root.crt hashed
}
