# packaging/make stages the files, and defines the macros that begin with "flockmq_".
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: flockmq
Version: %{flockmq_version}
Release: %{flockmq_revision}
Summary: Leaderless clustered MQTT broker
License: (Apache-2.0 OR MIT) AND LGPL-2.1-or-later
Requires(pre): /usr/sbin/useradd
Requires: /usr/bin/kill
Recommends: ca-certificates

%description
FlockMQ serves MQTT 3.1, 3.1.1 and 5.0 as one node or as a cluster. Clients
connect to any node, and if one node fails, persistent sessions fail over.

%install
cp -a "%{flockmq_tree}/." "%{buildroot}"
mkdir -p "%{buildroot}/var/lib/flockmq"

%pre
getent group flockmq >/dev/null || groupadd --system flockmq
getent passwd flockmq >/dev/null ||
    useradd --system --gid flockmq --home-dir /var/lib/flockmq --shell /sbin/nologin flockmq

%post
if [ "$1" = 1 ]; then systemctl --no-reload preset flockmq.service >/dev/null 2>&1 || :; fi

%preun
if [ "$1" = 0 ]; then
    systemctl --no-reload disable flockmq.service >/dev/null 2>&1 || :
    if [ -d /run/systemd/system ]; then systemctl stop flockmq.service || :; fi
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ "$1" != 0 ]; then timeout 120 systemctl try-restart flockmq.service </dev/null || :; fi
fi

%files
%defattr(-,root,root)
%dir %attr(750,root,flockmq) /etc/flockmq
%config(noreplace) /etc/flockmq/flockmq.toml
%config(noreplace) /etc/flockmq/passwords
%dir %attr(750,flockmq,flockmq) /var/lib/flockmq
/usr/bin/flockmq
/usr/lib/systemd/system/flockmq.service
/usr/share/bash-completion/completions/flockmq
/usr/share/doc/flockmq
/usr/share/flockmq
/usr/share/fish/vendor_completions.d/flockmq.fish
/usr/share/man/man1/*
/usr/share/zsh/site-functions/_flockmq
