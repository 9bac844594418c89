//! With the same URL, the command reaches the server that `psql` reaches, or says what it refuses.
//!
//! `list` stands for any subcommand. `hostaddr=127.0.0.1` leads each host name to the test's
//! server, so the name only matters for the certificate.

use std::fs::{self, Permissions};
use std::io::Read as _;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use idempotency_sql_store::{Location, Purpose};
use testkit::cli::{Cli, Ended, run_in};
use testkit::exit;
use testkit::files::read;
use testkit::postgres::program;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, Postgres, Tls, process};

/// Makes four certificates for `db.test`, with the commands of PostgreSQL's manual:
/// - `own` and `other` are self-signed, each with a key of its own.
/// - `old` is signed by the CA `root`, and has no extensions, which makes it X.509 version 1.
/// - `signed` is like `old`, but has a `subjectAltName`.
const CERTIFICATES: &str = r#"
new() { name=$1; subject=$2; shift 2; openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout "$name.key" -subj "/CN=$subject" "$@"; }
new own db.test -x509 -out own.crt
new other db.test -x509 -out other.crt
new root root.test -x509 -out root.crt
new old db.test -out old.csr
openssl x509 -req -in old.csr -CA root.crt -CAkey root.key -CAcreateserial -out old.crt
echo subjectAltName=DNS:db.test | openssl x509 -req -in old.csr -CA root.crt -CAkey root.key -extfile /dev/stdin -out signed.crt
cp old.key signed.key
chmod a+rx . ./*.crt
"#;

/// What `psql` and the command do with one URL.
#[derive(Clone, Copy)]
enum Both {
    Connect,
    Refuse,
    /// `psql` connects, and the command says this.
    Differ(&'static str),
}

/// Whether this machine's OpenSSL has made `old` as X.509 version 1.
fn is_version_1(scratch: &Scratch) -> bool {
    let text = process::run(
        Command::new("openssl")
            .args(["x509", "-text", "-in"])
            .arg(scratch.path().join("old.crt")),
    );
    text.contains("Version: 1 ")
}

/// Restarts the server with the certificate `name`, and with this highest version of TLS.
fn restart_with(postgres: &mut Postgres, scratch: &Scratch, name: &str, version: &str) {
    for kind in ["crt", "key"] {
        postgres.put(
            &format!("server.{kind}"),
            &read(scratch.path().join(format!("{name}.{kind}"))),
        );
    }
    postgres.put(
        "postgresql.auto.conf",
        &format!("ssl = on\nssl_max_protocol_version = 'TLSv{version}'\n"),
    );
    postgres.restart();
}

/// Gives the URL to `psql` and to the command. Returns their errors unless they do as `both` says.
fn mismatch(scratch: &Scratch, url: &str, both: Both) -> Option<String> {
    use Both::{Connect, Differ, Refuse};
    let psql = program("psql", scratch.path())
        .env("HOME", scratch.path())
        .args(["-Xc", "", url])
        .output()
        .unwrap();
    let own = run_in(scratch.path(), &["list", "--store", url]);

    let is_right = match both {
        Connect => psql.status.success() && own.code == 0,
        Refuse => !psql.status.success() && own.code != 0,
        Differ(says) => psql.status.success() && own.code != 0 && own.err.contains(says),
    };
    (!is_right).then(|| format!("{} {}", String::from_utf8_lossy(&psql.stderr), own.err))
}

#[test]
fn urls_and_certificates_mean_what_they_do_to_psql() {
    use Both::{Connect, Differ, Refuse};
    let (mut postgres, scratch, silent) = (
        Postgres::start(),
        Scratch::new(),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    process::run(
        Command::new("sh")
            .args(["-ec", CERTIFICATES])
            .current_dir(scratch.path()),
    );

    // The first start creates the store's tables.
    Location::parse(&postgres.url(), scratch.path())
        .unwrap()
        .serve(Purpose::Run, None)
        .unwrap()
        .engine
        .close(PATIENCE);

    // `silent` accepts connections and never answers.
    let (port, silent) = (postgres.addr().port(), silent.local_addr().unwrap());
    let at =
        |host: &str, options: &str| format!("{host}:{port}/postgres?hostaddr=127.0.0.1&{options}");
    let with = |options: &str| at("127.0.0.1", options);
    // The command can't verify a certificate of version 1, but OpenSSL 3.2 no longer makes one.
    let of_old = if is_version_1(&scratch) {
        Differ("openssl x509 -req")
    } else {
        Connect
    };

    // Each list is for one certificate of the server. A row has the URL after its user, and what
    // happens.
    #[rustfmt::skip]
    let of_own = vec![
        (with("sslmode=require"), Connect),
        (at("db.test", "sslmode=verify-full&sslrootcert=own.crt"), Connect),
        (at("wrong.test", "sslmode=verify-full&sslrootcert=own.crt"), Refuse),
        (at("wrong.test", "sslmode=verify-ca&sslrootcert=own.crt"), Connect),
        (at("db.test", "sslmode=verify-ca&sslrootcert=other.crt"), Refuse),
        (at("db.test", "sslmode=require&sslrootcert=other.crt"), Refuse),
        (at("db.test", "sslmode=verify-full&sslrootcert=system"), Refuse),
        (with("sslmode=prefer&sslrootcert=other.crt"), Connect),
        (with("ssl=true"), Connect),
        (with("target_session_attrs=primary&gssencmode=disable&client_encoding=UTF8"), Connect),
        (with("keepalives=1&keepalives_idle=5&keepalives_count=3&tcp_user_timeout=9000"), Connect),
        (with("application_name=a&options=-c%20geqo%3Doff&ssl_min_protocol_version=TLSv1.2"), Connect),
        (with("ssl_min_protocol_version=TLSv1.3"), Differ("ssl_min_protocol_version: only")),
        (with("sslcrl=none.crl"), Differ("unknown option `sslcrl`")),
        (with("gssencmode=require"), Refuse),
        (with("channel_binding=require"), Refuse),
        (with("target_session_attrs=standby"), Refuse),
        (format!("{silent},127.0.0.1:{port}/postgres?connect_timeout=2"), Connect),
    ];

    let of_version_1 = vec![
        (with("sslmode=require"), Connect),
        (
            at("db.test", "sslmode=verify-ca&sslrootcert=root.crt"),
            of_old,
        ),
        (
            at("db.test", "sslmode=verify-ca&sslrootcert=other.crt"),
            Refuse,
        ),
    ];

    let of_signed = vec![
        (
            at("db.test", "sslmode=verify-full&sslrootcert=root.crt"),
            Connect,
        ),
        (
            at("wrong.test", "sslmode=verify-full&sslrootcert=root.crt"),
            Refuse,
        ),
    ];

    let mut wrong = Vec::new();
    for (name, version, rows) in [
        ("own", "1.3", of_own),
        ("old", "1.3", of_version_1.clone()),
        ("old", "1.2", of_version_1),
        ("signed", "1.3", of_signed),
    ] {
        restart_with(&mut postgres, &scratch, name, version);

        for (rest, both) in rows {
            let url = format!("postgres://postgres@{rest}");
            if let Some(errors) = mismatch(&scratch, &url, both) {
                wrong.push(format!("{name}, TLS {version}, {rest}: {errors}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    // This URL is not compared: before version 16, `psql` takes `system` for a file's name, and
    // verifies nothing. The command verifies against the machine's CAs, which lack `root`.
    let system = format!(
        "postgres://postgres@{}",
        at("db.test", "sslmode=require&sslrootcert=system")
    );
    run_in(scratch.path(), &["list", "--store", &system])
        .expect(exit::UNREACHABLE, "UnknownIssuer");
}

/// Makes the CA `root`, a CA below it, and below that the certificate `server`, whose only name is
/// its common name. The arguments are that name, and the name constraints of the two CAs.
const CHAIN: &str = r#"
new() { name=$1; subject=$2; shift 2; openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout "$name.key" -subj "/CN=$subject" "$@"; }
sign() { printf '%s\n' "$3" "$4" | openssl x509 -req -in "$1.csr" -CA "$2.crt" -CAkey "$2.key" -CAcreateserial -extfile /dev/stdin -out "$1.crt"; }
new root root -x509 -out root.crt ${2:+-addext "nameConstraints=critical,$2"}
new middle middle -out middle.csr
sign middle root basicConstraints=critical,CA:TRUE "${3:+nameConstraints=critical,$3}"
new server "$1" -out server.csr
sign server middle basicConstraints=CA:FALSE ""
cat middle.crt >> server.crt
chmod a+rx . ./*.crt
"#;

#[test]
fn a_common_name_must_meet_the_name_constraints_of_each_ca() {
    use Both::{Connect, Differ, Refuse};
    let mut postgres = serve_with(&Tls::new("DNS:db.test"), &[]);
    let port = postgres.addr().port();
    // OpenSSL checks a common name only if it looks like a DNS name with a dot, and only against
    // constraints on DNS names. The command also checks an address against ranges of addresses,
    // and under `verify-full` it checks every host.
    let stricter = Differ("name constraints");

    // The common name, the constraints of the root and of the CA below it, the host, and what
    // happens under `verify-full` and under `verify-ca`.
    #[rustfmt::skip]
    let rows = [
        ("db.test", "", "", "db.test", Connect, Connect),
        ("db.test", "permitted;DNS:other.test", "", "db.test", Refuse, Refuse),
        ("db.test", "", "permitted;DNS:other.test", "db.test", Refuse, Refuse),
        ("db.test", "permitted;DNS:test", "excluded;DNS:DB.test", "db.test", Refuse, Refuse),
        ("db.test", "permitted;DNS:.test", "permitted;DNS:a.test,permitted;DNS:db.test", "db.test", Connect, Connect),
        ("db.test", "permitted;IP:10.0.0.0/255.0.0.0", "excluded;DNS:b.test", "db.test", Connect, Connect),
        ("127.0.0.1", "permitted;DNS:other.test", "", "127.0.0.1", Refuse, Refuse),
        ("127.0.0.1", "permitted;IP:127.0.0.0/255.0.0.0", "", "127.0.0.1", Connect, Connect),
        ("127.0.0.1", "permitted;IP:10.0.0.0/255.0.0.0", "", "127.0.0.1", stricter, stricter),
        ("*.db.test", "permitted;DNS:other.test", "", "a.db.test", stricter, Connect),
        ("db", "permitted;DNS:other.test", "", "db", stricter, Connect),
    ];

    let mut wrong = Vec::new();
    for (name, of_root, of_middle, host, full, ca) in rows {
        let scratch = Scratch::new();
        process::run(
            Command::new("sh")
                .args(["-ec", CHAIN, "sh", name, of_root, of_middle])
                .current_dir(scratch.path()),
        );
        restart_with(&mut postgres, &scratch, "server", "1.3");

        for (mode, both) in [("verify-full", full), ("verify-ca", ca)] {
            let options = format!("hostaddr=127.0.0.1&sslmode={mode}&sslrootcert=root.crt");
            let url = format!("postgres://postgres@{host}:{port}/postgres?{options}");
            if let Some(errors) = mismatch(&scratch, &url, both) {
                wrong.push(format!("{name}, {of_root}, {of_middle}, {mode}: {errors}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Starts a server that has the store's tables, and the certificate of `tls`.
fn serve_with(tls: &Tls, settings: &[&str]) -> Postgres {
    let mut postgres = Postgres::start_with(settings);
    let location = Location::parse(&postgres.url(), ".".as_ref()).unwrap();
    location
        .serve(Purpose::Run, None)
        .unwrap()
        .engine
        .close(PATIENCE);

    postgres.put("server.crt", &read(tls.certificate()));
    postgres.put("server.key", &read(tls.key()));
    postgres.put("postgresql.auto.conf", "ssl = on\n");
    postgres.restart();
    postgres
}

fn list(url: &str, variables: &[(&str, &str)]) -> Ended {
    Cli::new(&["list", "--store", url])
        .envs(variables.iter().copied())
        .run()
}

#[test]
fn a_certificate_from_the_machines_cas_needs_the_right_name() {
    let tls = Tls::new("DNS:db.test");
    let postgres = serve_with(&tls, &[]);
    let port = postgres.addr().port();
    let certificate = tls.certificate();
    let machine = [("SSL_CERT_FILE", certificate.as_str())];

    for options in [
        "sslmode=verify-ca",
        "sslmode=verify-ca&sslrootcert=system",
        "sslmode=require&sslrootcert=system",
        "sslmode=verify-full",
    ] {
        let rest = format!("{port}/postgres?hostaddr=127.0.0.1&{options}");

        list(&format!("postgres://postgres@db.test:{rest}"), &machine).expect(0, "");
        list(&format!("postgres://postgres@wrong.test:{rest}"), &machine)
            .expect(exit::UNREACHABLE, "use a name of the certificate");
    }

    // The variables of `psql` are not read. Only one that the URL doesn't override gets a warning.
    let variables = [
        ("PGSSLROOTCERT", certificate.as_str()),
        ("PGSSLMODE", "disable"),
    ];
    let warned = list(&format!("{}?sslmode=require", postgres.url()), &variables)
        .expect(0, "is not read: add sslrootcert=");
    assert!(!warned.err.contains("PGSSLMODE"), "{warned:?}");
}

#[test]
fn a_socket_needs_no_tls_and_an_unsupported_key_is_named() {
    let sockets = tempfile::tempdir().unwrap();
    // The server may run as another user.
    fs::set_permissions(&sockets, Permissions::from_mode(0o777)).unwrap();
    let folder = sockets.path().display();
    let postgres = serve_with(
        &Tls::on_curve("IP:127.0.0.1", "P-521"),
        &[&format!("unix_socket_directories={folder}")],
    );
    let port = postgres.addr().port();

    for mode in ["require", "verify-ca", "verify-full"] {
        let socket =
            format!("postgres://postgres@/postgres?host={folder}&port={port}&sslmode={mode}");

        list(&socket, &[]).expect(0, "");
        // With `hostaddr`, the connection goes over TCP.
        list(&format!("{socket}&hostaddr=127.0.0.1"), &[]).expect(exit::UNREACHABLE, "TLS");
    }

    // The command doesn't support the server's P-521 key. Even under `prefer` it must not go on
    // without TLS, because `psql` would encrypt that connection.
    for mode in ["require", "prefer"] {
        list(&format!("{}?sslmode={mode}", postgres.url()), &[])
            .expect(exit::UNREACHABLE, "such as P-521");
    }
}

/// An error repeats the database's name. The name `certificates` must not make the command take it
/// for an error of TLS, after which `prefer` would connect without TLS.
#[test]
fn the_name_of_a_database_does_not_make_prefer_give_up_tls() {
    let mut postgres = serve_with(&Tls::new("IP:127.0.0.1"), &[]);
    let urls = ["payments", "certificates"].map(|name| postgres.create_database(name));
    // With TLS the server asks for a password, and without it it doesn't. So the error shows which
    // was used.
    postgres.put(
        "pg_hba.conf",
        "local all all trust\nhostssl payments,certificates all 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n",
    );
    postgres.restart();

    for url in urls {
        let no_password = [("PGPASSWORD", "")];
        list(&format!("{url}?sslmode=prefer"), &no_password)
            .expect(exit::UNREACHABLE, "password missing");
        list(&format!("{url}?sslmode=disable"), &no_password)
            .expect(exit::UNREACHABLE, "it has no table");
    }
}

/// An error repeats the database's name, and `presets` has the word "reset" in it.
#[test]
fn the_name_of_a_database_is_not_taken_for_a_closed_connection() {
    let closed = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let url = format!("postgres://postgres@{closed}/presets?sslmode=require&sslnegotiation=direct");

    let ended = list(&url, &[]).expect(exit::UNREACHABLE, "refused");
    assert!(!ended.err.contains("PostgreSQL 17"), "{ended:?}");
}

/// With `sslnegotiation=direct`, PostgreSQL 17 demands the protocol name `postgresql` in the TLS
/// hello. The mock reads that hello and closes the connection, as an older server does.
#[test]
fn a_direct_handshake_names_its_protocol_and_the_version_that_it_needs() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = std::thread::spawn(move || {
        let (mut connection, _) = listener.accept().unwrap();
        // The head of a TLS record ends with two bytes for its length.
        let mut head = [0; 5];
        connection.read_exact(&mut head).unwrap();

        let mut hello = vec![0; u16::from_be_bytes([head[3], head[4]]).into()];
        connection.read_exact(&mut hello).unwrap();
        hello
    });

    list(
        &format!("postgres://a@{address}/a?sslmode=require&sslnegotiation=direct"),
        &[],
    )
    .expect(exit::UNREACHABLE, "needs PostgreSQL 17");

    assert!(String::from_utf8_lossy(&server.join().unwrap()).contains("postgresql"));
}
