#!/usr/bin/env bash
# Makes certificates and revocation lists with openssl, in the current directory. The argument is `devices` or `lists`.
# Each NAME gets NAME.crt and NAME.key. Lower-case variables before a call change its subject or options.
set -euo pipefail

cat >openssl.cnf <<'END'
[req]
distinguished_name = empty
string_mask = $ENV::MASK
[empty]
[ca]
default_ca = plain
[plain]
database = index
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = sha256
policy = names
[numbered]
database = index
unique_subject = no
default_md = sha256
crlnumber = number
[names]
commonName = supplied
[north]
issuingDistributionPoint = critical,fullname:URI:http://crl.example/north
[south]
issuingDistributionPoint = critical,fullname:URI:http://crl.example/south
[delta]
2.5.29.27 = critical,DER:02:01:01
END
export OPENSSL_CONF=openssl.cnf MASK=utf8only
touch index
echo 01 >number
authority=basicConstraints=critical,CA:TRUE
device=basicConstraints=CA:FALSE
past="-startdate 200101000000Z -enddate 210101000000Z"
pss="-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max"
# Since OpenSSL 3.2, version 1 must be asked for.
x509v1=$(openssl req -help 2>&1 | grep -o -m 1 -e -x509v1 || echo -x509)

ensure_key() {
    [ -e "$1.key" ] || openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1.key"
}

# v1 NAME ISSUER
v1() {
    local more
    read -ra more <<<"${options:-}"
    [ "$1" = "$2" ] || more+=(-CA "$2.crt" -CAkey "$2.key")
    ensure_key "$1"
    openssl req -new "$x509v1" -key "$1.key" -subj "/CN=${subject:-$1}" -days 2 -out "$1.crt" "${more[@]}"
}

# v3 NAME ISSUER EXTENSION...
v3() {
    local more
    read -ra more <<<"${options:-}"
    if [ "$1" = "$2" ]; then more+=(-selfsign); else more+=(-cert "$2.crt"); fi
    ensure_key "$1"
    printf '%s\n' "${@:3}" >extensions
    openssl req -new -key "$1.key" -subj "/CN=${subject:-$1}" -out request
    openssl ca -batch -notext -in request -keyfile "$2.key" -extfile extensions -days 2 -out "$1.crt" "${more[@]}"
}

# issuing v1|v3 NAME ISSUER EXTENSION... also makes the device by-NAME, which sends NAME along.
issuing() {
    "$@"
    options='' subject='' v3 "by-$2" "$2" "$device"
    cp "$2.crt" "by-$2.chain"
}

# altered NAME ORIGINAL changes a letter of the subject, and keeps the signature.
altered() {
    openssl x509 -in "$2.crt" -outform DER | LC_ALL=C sed "s/$2/X${2:1}/" | openssl x509 -inform DER -out "$1.crt"
    cp "$2.key" "$1.key"
}

# list NAME ISSUER YEAR REVOKED... makes NAME.crl, of version 1 unless the options give it extensions.
list() {
    local more revoked signer=(-cert "$2.crt" -keyfile "$2.key")
    read -ra more <<<"${options:-}"
    : >index
    for revoked in "${@:4}"; do openssl ca "${signer[@]}" -revoke "$revoked.crt"; done
    openssl ca "${signer[@]}" -gencrl -crl_lastupdate "${3}0101000000Z" -crldays 2 -out "$1.crl" "${more[@]}"
}

older_forms() {
    issuing v3 usual ca "$device"
    issuing v1 version-1 ca
    issuing v3 authority ca "$authority"
    v1 version-1-below authority
    cp authority.crt version-1-below.chain
    v1 chain-not-sent authority
    v3 policy ca certificatePolicies=critical,1.2.3.4
    issuing v3 policy-ca ca "$authority" policyConstraints=critical,requireExplicitPolicy:0 inhibitAnyPolicy=critical,0
    v3 netscape-client ca nsCertType=critical,client
    options="-startdate 500101000000Z" v3 since-1950 ca "$device"
    cp ca.key respelled.key
    MASK=default subject=CA v1 respelled respelled
    v3 issuer-respelled respelled authorityKeyIdentifier=none "$device"
}

rsa_forms() {
    openssl genpkey -algorithm RSA -out rsa-ca.key
    openssl genpkey -algorithm RSA-PSS -pkeyopt rsa_pss_keygen_md:sha256 -pkeyopt rsa_pss_keygen_mgf1_md:sha256 \
        -pkeyopt rsa_pss_keygen_saltlen:20 -out pss-ca.key
    openssl genpkey -algorithm RSA-PSS -out pss-key.key
    openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:1024 -out short-key.key
    v3 rsa-ca rsa-ca "$authority"
    issuing v3 pss-ca pss-ca "$authority"
    options=$pss v3 pss-signed rsa-ca "$device"
    v3 pss-key ca "$device"
    cp rsa-ca.key rsa-key.key
    v1 rsa-key ca
    options=-sha224 v1 sha-224 rsa-ca
    options=-sha1 v1 sha-1 rsa-ca
    v1 short-key ca
}

self_signed_forms() {
    issuing v3 own-ca own-ca "$authority"
    issuing v3 own-device own-device "$device"
    issuing v3 own-signer own-signer "$authority" keyUsage=digitalSignature
    issuing v3 own-bare own-bare subjectAltName=DNS:lamp.example
    issuing v1 own-1 own-1
    options=-sha1 v1 own-sha-1 own-sha-1
    options=$past issuing v3 own-expired own-expired "$authority"
    subject=own-1 v1 namesake namesake
    cp own-device.key reissued.key
    subject=own-device v3 reissued reissued "$device" subjectAltName=DNS:admin.example
}

faults() {
    subject=ca issuing v3 false-ca false-ca "$authority"
    subject=client_ca issuing v1 stranger stranger
    v1 version-1-false false-ca
    altered version-1-altered version-1
    altered pss-altered pss-signed
    options=$past v3 expired ca certificatePolicies=critical,1.2.3.4
    options="-startdate 20900101000000Z -enddate 20910101000000Z" v3 early ca "$device"
    v3 unknown-critical ca 1.2.3.4=critical,DER:05:00
    v3 server-only ca extendedKeyUsage=serverAuth
    v3 netscape-server ca nsCertType=critical,server
    issuing v3 only-usage ca keyUsage=keyCertSign
    issuing v3 no-cert-sign ca "$authority" keyUsage=digitalSignature
    options=$past issuing v3 expired-ca ca "$authority"
    v3 last-ca last-ca "$authority,pathlen:0"
    issuing v3 too-deep last-ca "$authority"
    v3 narrow-ca narrow-ca "$authority" 'nameConstraints=critical,permitted;DNS:plant.example'
    v3 inside narrow-ca subjectAltName=DNS:lamp.plant.example
    v3 outside narrow-ca subjectAltName=DNS:lamp.other.example
    issuing v1 listed-1 stranger
}

devices() {
    older_forms
    rsa_forms
    self_signed_forms
    faults
    v3 listed-ca ca "$authority"
    v1 below-listed listed-ca
    cat ca.crt {rsa,pss,last,narrow}-ca.crt own-*.crt listed-*.crt >trusted.pem
}

lists() {
    local name
    for name in lamp pump; do v3 "$name" ca "$device"; done
    v3 north ca crlDistributionPoints=URI:http://crl.example/north
    v1 version-1 ca
    subject=ca issuing v3 successor successor "$authority"
    subject=ca v3 false-ca false-ca "$authority"
    openssl genpkey -algorithm RSA -out branch.key
    issuing v3 branch ca "$authority"
    issuing v3 no-crl-sign ca "$authority" keyUsage=keyCertSign
    cat ca.crt successor.crt >trusted.pem
    options="-name numbered" list old ca 2020 lamp
    options="-name numbered" list new ca 2021 pump version-1
    options="-name numbered" list same-second ca 2021
    list plain ca 2022 north
    list false false-ca 2023
    list successor successor 2023
    options=$pss list branch branch 2020
    list branch-new branch 2021 by-branch
    list no-crl-sign no-crl-sign 2020
    options="-crlexts north" list north ca 2020 north pump
    options="-crlexts south" list south ca 2021
    options="-crlexts delta" list delta ca 2023
}

v3 ca ca "$authority"
subject=localhost v1 server ca
case $1 in
devices) devices ;;
lists) lists ;;
*) exit 2 ;;
esac
