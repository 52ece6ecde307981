//! Debian's databases and OpenLDAP on loopback, with a password for the node. All but InfluxDB and PgBouncer have TLS.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_until};

/// The node's password at every server.
pub(crate) const SERVER_PASSWORD: &str = "s3cret@of/the:node";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Product {
    Redis,
    Postgres,
    MariaDb,
    InfluxDb,
    PgBouncer,
    #[cfg_attr(not(feature = "ldap"), allow(dead_code, reason = "its test needs the feature"))]
    Slapd,
}

/// The shell commands of a server. They run in its directory.
struct Commands {
    prepare: &'static str,
    serve: &'static str,
    /// Succeeds once the server answers.
    probe: &'static str,
    /// Takes statements on its standard input.
    client: &'static str,
}

const REDIS: Commands = Commands {
    prepare: "redis-server --version",
    serve: "redis-server --bind 127.0.0.1 --port $PORT --tls-port $TLS_PORT --requirepass $SECRET --dir . \
            --tls-cert-file server.crt --tls-key-file server.key --tls-ca-cert-file ca.crt --save '3600 1'",
    probe: "REDISCLI_AUTH=$SECRET redis-cli -h 127.0.0.1 -p $PORT ping | grep PONG",
    client: "REDISCLI_AUTH=$SECRET redis-cli -e -h 127.0.0.1 -p $PORT",
};

const POSTGRES: Commands = Commands {
    prepare: "echo $SECRET > secret
        initdb -D data -U flockmq --pwfile secret -A scram-sha-256 -E UTF8 --no-locale -N
        echo 'CREATE DATABASE mqtt' | postgres --single -F -D data postgres
        echo 'local all all trust
              hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca
              hostnossl all all 127.0.0.1/32 scram-sha-256' > data/pg_hba.conf
        cp -p server.* ca.crt data",
    serve: "postgres -D data -h 127.0.0.1 -p $PORT -k $PWD -F -l -c ssl_ca_file=ca.crt",
    probe: "pg_isready -h 127.0.0.1 -p $PORT",
    client: "psql -XqAt -v ON_ERROR_STOP=1 -h $PWD -p $PORT -U flockmq mqtt",
};

const MARIADB: Commands = Commands {
    prepare: "mariadb-install-db --no-defaults --datadir=$PWD/data --auth-root-authentication-method=normal \
            --skip-test-db --skip-name-resolve --innodb-log-file-size=4M --tmpdir=$PWD
        echo \"CREATE DATABASE IF NOT EXISTS mqtt CHARACTER SET utf8mb3;
               GRANT SELECT ON mqtt.* TO flockmq IDENTIFIED BY '$SECRET';\" > init.sql",
    serve: "mariadbd --no-defaults --datadir=$PWD/data --bind-address=127.0.0.1 --port=$PORT --socket=$PWD/socket \
            --skip-name-resolve --innodb-log-file-size=4M --tmpdir=$PWD --init-file=$PWD/init.sql \
            --ssl-cert=$PWD/server.crt --ssl-key=$PWD/server.key --ssl-ca=$PWD/ca.crt",
    probe: "mariadb --no-defaults -S $PWD/socket -u root mqtt -e 'DO 1'",
    client: "mariadb --no-defaults -S $PWD/socket -u root --default-character-set=utf8mb4 -N mqtt",
};

/// The second port is that for backups. The first statement has to create the user `flockmq`.
const INFLUXDB: Commands = Commands {
    prepare: r#"influxd version
        printf '%s\n' reporting-disabled=true reporting-enabled=false "bind-address='127.0.0.1:$TLS_PORT'" \
            '[meta]' "dir='meta'" '[data]' "dir='data'" "wal-dir='wal'" '[monitor]' store-enabled=false \
            '[http]' auth-enabled=true "bind-address='127.0.0.1:$PORT'" > influxdb.conf"#,
    serve: "influxd run -config influxdb.conf",
    probe: "curl -sf http://127.0.0.1:$PORT/ping",
    client: "influx -host 127.0.0.1 -port $PORT -username flockmq -password $SECRET -format json -execute \"$(cat)\"",
};

/// [`Server::start_pooler`] writes `databases.ini`.
const PGBOUNCER: Commands = Commands {
    prepare: r#"pgbouncer --version
        echo "\"flockmq\" \"$SECRET\"" > users
        printf '%s\n' '[pgbouncer]' listen_addr=127.0.0.1 listen_port=$PORT \
            unix_socket_dir= auth_file=users pool_mode=transaction '%include databases.ini' > pgbouncer.ini"#,
    serve: "pgbouncer pgbouncer.ini",
    probe: "pg_isready -h 127.0.0.1 -p $PORT",
    client: "PGPASSWORD=$SECRET psql -XqAt -h 127.0.0.1 -p $PORT -U flockmq mqtt",
};

/// With `bind_anon_dn`, a bind with an empty password succeeds, as at Active Directory.
const SLAPD: Commands = Commands {
    prepare: r"printf 'include /etc/ldap/schema/%s.schema\n' core cosine inetorgperson > slapd.conf
        printf '%s %s\n' modulepath /usr/lib/ldap moduleload back_mdb moduleload memberof allow bind_anon_dn \
            TLSCertificateFile server.crt TLSCertificateKeyFile server.key TLSCACertificateFile ca.crt \
            TLSVerifyClient demand database mdb suffix dc=example,dc=org directory . \
            rootdn cn=flockmq,dc=example,dc=org rootpw $SECRET access 'to * by anonymous auth' \
            overlay memberof >> slapd.conf
        printf 'dn: dc=example,dc=org\nobjectClass: domain\ndc: example\n' | slapadd -f slapd.conf",
    serve: "slapd -f slapd.conf -h \"ldap://127.0.0.1:$PORT ldaps://127.0.0.1:$TLS_PORT\" -d 0",
    probe: "ldapwhoami -x -H ldap://127.0.0.1:$PORT",
    client: "ldapmodify -a -x -H ldap://127.0.0.1:$PORT -D cn=flockmq,dc=example,dc=org -w $SECRET",
};

/// The user and group `nobody`. The SQL servers do not run as root.
const NOBODY: u32 = 65_534;

/// A server and its data. Dropping it ends the process.
pub(crate) struct Server {
    pub(crate) product: Product,
    pub(crate) port: u16,
    /// The port for TLS. The SQL servers have only one port.
    pub(crate) tls_port: u16,
    commands: Commands,
    directory: TempDir,
    is_root: bool,
    process: Option<Child>,
}

impl Server {
    /// Makes the data directory with the files of `flockmq cert demo`, and does not start the server yet.
    pub(crate) fn prepare(product: Product, certificates: &Path) -> Self {
        // The directory must be open to `nobody`, and its path short enough for a socket.
        let directory = tempfile::tempdir_in("/tmp").expect("a directory");
        let is_root = directory.path().metadata().expect("it exists").uid() == 0;
        let owner = is_root.then_some(NOBODY);
        for name in ["ca.crt", "server.crt", "server.key"] {
            fs::copy(certificates.join(name), directory.path().join(name)).expect("a certificate");
            chown(directory.path().join(name), owner, owner).expect("a new owner");
        }
        chown(directory.path(), owner, owner).expect("a new owner");
        let port = free_port();
        let (commands, tls_port) = match product {
            Product::Redis => (REDIS, free_port()),
            Product::Postgres => (POSTGRES, port),
            Product::MariaDb => (MARIADB, port),
            Product::InfluxDb => (INFLUXDB, free_port()),
            Product::PgBouncer => (PGBOUNCER, port),
            Product::Slapd => (SLAPD, free_port()),
        };
        let server = Self { product, port, tls_port, commands, directory, is_root, process: None };
        let output = server.shell(server.commands.prepare).output().expect("a shell");
        assert!(output.status.success(), "scripts/setup-tests installs {product:?}: {output:?}");
        server
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn start(&mut self) {
        let log = File::create(self.path("log")).expect("a writable directory");
        let mut serve = self.shell(&format!("exec {} 2>&1", self.commands.serve));
        self.process = Some(serve.stdout(log).spawn().expect("a shell"));
        let look = || {
            let probe = self.shell(self.commands.probe).output().expect("a shell");
            (probe.status.success(), fs::read_to_string(self.path("log")).ok())
        };
        wait_until("the server answers", PATIENCE, look, |(is_ready, _)| *is_ready);
    }

    /// Ends the server in order, with its data saved.
    pub(crate) fn stop(&mut self) {
        self.signal("CONT");
        if let Some(mut process) = self.process.take() {
            // After TERM, PostgreSQL would wait for its clients.
            let signal = if self.product == Product::Postgres { "INT" } else { "TERM" };
            _ = self.shell(&format!("kill -{signal} {}", process.id())).output();
            _ = process.wait();
        }
    }

    /// Has the running server show a certificate without a host name from the CA in `authority`, as MySQL makes one at
    /// its first start. The others get X.509 version 1, where `openssl` still makes that.
    pub(crate) fn show_nameless_certificate(&self, authority: &Path) {
        let (file, extensions, reload) = match self.product {
            Product::Postgres => ("data/server.crt", "", "SELECT pg_reload_conf(), pg_sleep(0.1)"),
            Product::MariaDb => ("server.crt", "-extfile extensions", "FLUSH SSL"),
            _ => ("server.crt", "", "CONFIG SET tls-cert-file ./server.crt"),
        };
        let script = format!(
            "echo basicConstraints=CA:FALSE > extensions
            openssl req -new -key server.key -subj /CN=generated |
                openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 7 {extensions}"
        );
        let output =
            Command::new("/bin/sh").args(["-ec", &script]).current_dir(authority).output().expect("a shell");
        assert!(output.status.success(), "{output:?}");
        fs::write(self.path(file), output.stdout).expect("a writable file");
        self.run(reload);
    }

    /// Has the running MariaDB show a certificate as `openssl req -x509` makes it by default. Returns its file.
    pub(crate) fn show_self_signed_certificate(&self) -> PathBuf {
        let request =
            "openssl req -x509 -key server.key -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1";
        let output = Command::new("/bin/sh").args(["-ec", request]).current_dir(self.path("")).output();
        let output = output.expect("a shell");
        assert!(output.status.success(), "{output:?}");
        fs::write(self.path("server.crt"), output.stdout).expect("a writable file");
        self.run("FLUSH SSL");
        self.path("server.crt")
    }

    /// Starts a PgBouncer in front of this PostgreSQL, with one connection to it. If `resets`, it discards that
    /// connection's state after each transaction.
    pub(crate) fn start_pooler(&self, certificates: &Path, resets: bool) -> Self {
        let mut pooler = Self::prepare(Product::PgBouncer, certificates);
        let (host, port, resets) = (self.path(""), self.port, u8::from(resets));
        let lines = format!(
            "server_reset_query_always={resets}\n[databases]\nmqtt = host={} port={port} user=flockmq pool_size=1\n",
            host.display()
        );
        fs::write(pooler.path("databases.ini"), lines).expect("a writable directory");
        pooler.start();
        pooler
    }

    /// Sends a signal to the server and to its children.
    pub(crate) fn signal(&self, name: &str) {
        if let Some(pid) = self.process.as_ref().map(Child::id) {
            _ = self.shell(&format!("kill -{name} {pid} $(ps -o pid= --ppid {pid})")).output();
        }
    }

    /// Runs SQL, Redis commands or LDIF, and returns the output.
    #[track_caller]
    pub(crate) fn run(&self, statements: &str) -> String {
        let mut client = self.shell(self.commands.client);
        client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = client.spawn().expect("a shell");
        writeln!(client.stdin.take().expect("a pipe"), "{statements}").expect("the client reads");
        let output = client.wait_with_output().expect("the client ends");
        assert!(output.status.success(), "{statements}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn shell(&self, script: &str) -> Command {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let postgres = versions.map(|entry| entry.path()).max().unwrap_or_default();
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(self.directory.path()).stdin(Stdio::null()).env_clear();
        shell.env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/bin", postgres.display()));
        shell.env("PORT", self.port.to_string()).env("TLS_PORT", self.tls_port.to_string());
        shell.env("SECRET", SERVER_PASSWORD);
        if self.is_root {
            shell.uid(NOBODY).gid(NOBODY);
        }
        shell
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}
