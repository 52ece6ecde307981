//! The hashes of the password `feather` here were made with Python's hashlib, libxcrypt and libargon2.

use std::num::NonZeroU32;

use flockmq_runtime::secret::Secret;

use super::SaltPosition::{Disabled, Prefix, Suffix};
use super::{HashError, HashScheme, Sha};

const NAMED: &[&str] = &[
    "$2a$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu",
    "$2b$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu",
    "$2y$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu",
    "$argon2id$v=19$m=64,t=2,p=2$dHdlbHZlIGJ5dGVz$egh0pLKN8Y5nC+CVwzjak6hElnLDPcmyJIrxMEozIcg",
    "$argon2i$v=19$m=64,t=2,p=1$dHdlbHZlIGJ5dGVz$4yRJQo2uhU9NAGHBgqK+QQ",
    "$argon2id$v=19$m=64,t=2,p=1$AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+Pw$vQmLQgNVamgj5L47q6Og7V5aim5YFJH/OhSh+n9alipWl8SM0DjRDWioqcrWEajeXYNnuxleuN4Z3MWXZo+wSw",
    "SCRAM-SHA-256$4096:dHdlbHZlIGJ5dGVz$sKk5WSiDlFAHpggCa6ui0XjGslEKdiBR/trG9ZqxOKU=:CFdHyIsivkZUnhkZMAO09KS/KXr+KfXWb+NDmwLXyDk=",
    "$6$dHdlbHZlIGJ5dGVz$TRM7YxH2SJImxoGS7he6NvBl1jnq6SX9s0FIkcx/7fwUQvSw76ojWvKv8g45wUPW7DtW4VZYp4Z7KPxjK0oXcw==",
    "$7$101$dHdlbHZlIGJ5dGVz$J7h/4uE20C4cPiDDuIlENTbrsM4WGzn54KOxVCcBhlMR991o2eKsZ4Qc9tZN8NHgMsa7/QcHCDjGox6UUIY3aA==",
    "PBKDF2$sha512$100$dHdlbHZlIGJ5dGVz$jLUTnmMcoalO6zLlDbC3fXLbXkUwVCrpG+/6cOkPawI=",
    "PBKDF2$sha256$901$dHdlbHZlIGJ5dGVz$d7wfx3eFRqd9WkU/++NvwTpSmFGxDcb8",
    "$pbkdf2-sha512$i=100,l=32$dHdlbHZlIGJ5dGVzIQ$CRBm0d1qIH9uRCeTwatiCYNej46gfaDSCM0Sa+1F9Zg",
];

#[track_caller]
fn check(scheme: &HashScheme, stored: &str) {
    let hash = scheme.read(stored.as_bytes(), b"salt").unwrap();
    assert!(hash.matches(b"feather"), "{stored}");
    if matches!(scheme, HashScheme::Md5(_) | HashScheme::Sha(..) | HashScheme::Pbkdf2(..)) {
        check(&HashScheme::Auto, &scheme.named(stored, "salt").unwrap());
    }
    for wrong in [&b""[..], b"Feather", b"feather ", b"feather\0", b"\xff"] {
        assert!(!hash.matches(wrong), "{stored}");
    }
}

#[test]
fn hashes_that_name_themselves_match_only_their_password() {
    NAMED.iter().for_each(|stored| check(&HashScheme::Auto, stored));
}

#[test]
fn configured_hashes_match_only_their_password() {
    let ten = NonZeroU32::new(10).unwrap();
    check(&HashScheme::Plain(Disabled), "feather");
    check(&HashScheme::Plain(Prefix), "saltfeather");
    check(&HashScheme::Md5(Suffix), "b42a138be4d81bb595a392b162fca7aa");
    check(&HashScheme::Sha(Sha::Sha1, Prefix), "EB977F6830F1F9D18BE9EFA0D40F2CC4975A70F4");
    check(
        &HashScheme::Sha(Sha::Sha256, Suffix),
        "4d91066dcac0bea552a4923cf550696ef96368088f3bb05ad9c60e87b9864520",
    );
    check(
        &HashScheme::Sha(Sha::Sha512, Disabled),
        "673c25f300b3037a2c8c1dd35149d9ab65cc055c8527020a3b41ab5a5889d2e92b36e67b42a2a2c27dac4e14b1e2ad2307ed7ae773ad2be4b89fd744d7f7c4a6",
    );
    check(
        &HashScheme::Hmac(Sha::Sha1, Disabled, Secret::new("key")),
        "5329539ef76434d41d393d9363e41357138847b4",
    );
    check(
        &HashScheme::Hmac(Sha::Sha256, Disabled, Secret::new("key")),
        "f997f395ca2a5a9f71bcf0b69369473dff95aac66e5b2e2f7ac9db28ff92e390",
    );
    check(
        &HashScheme::Hmac(Sha::Sha512, Disabled, Secret::new("key")),
        "8de186f0fc970dacb9afcc7b4f3c7126d91742952c3b3247e1398b880cfb2f1a983b4929a63f3e267bf9efc0e779b062740a000b7207c944296a2bdf5cf6d177",
    );
    check(&HashScheme::Pbkdf2(Sha::Sha1, ten), "66f5c7642fe1e9f46c23abe12655b205a12a8a3eed40ebb8");
    check(&HashScheme::Pbkdf2(Sha::Sha256, ten), "73ff578653bebe24fe78700e9bdbcb41042e8eaa5ad65a97");
    check(&HashScheme::Pbkdf2(Sha::Sha384, ten), "2515c9d3c54636236e06d9b0f3528b116149c4b387bb0352");
    check(&HashScheme::Pbkdf2(Sha::Sha512, ten), "01e2ff64181e41a9a0a3f9a05b4417ecec8fbac32570f324");
}

#[test]
fn a_hash_that_was_cut_off_matches_no_wrong_password() {
    for stored in NAMED {
        for end in 0..stored.len() {
            let hash = HashScheme::Auto.read(&stored.as_bytes()[..end], b"");
            assert!(!hash.is_ok_and(|hash| hash.matches(b"wrong")), "{stored} up to {end}");
        }
    }
    for scheme in [HashScheme::Md5(Suffix), HashScheme::Pbkdf2(Sha::Sha1, NonZeroU32::MIN)] {
        for stored in ["", "ab", "abc", "feathers"] {
            assert!(matches!(scheme.read(stored.as_bytes(), b""), Err(HashError::Malformed(_))));
        }
    }
}

#[test]
fn plain_text_is_not_taken_by_default() {
    assert_eq!(HashScheme::Auto.read(b"feather", b"").err(), Some(HashError::Unnamed));
}

#[test]
fn costly_hashes_are_refused_before_any_work() {
    let raised = [
        ("$04$", "$17$"),
        ("m=64", "m=262145"),
        ("t=2", "t=70000"),
        ("$101$", "$2000001$"),
        ("i=100", "i=4294967295"),
    ];
    for (cheap, costly) in raised {
        let stored = NAMED.iter().find(|it| it.contains(cheap)).unwrap().replace(cheap, costly);
        assert!(matches!(HashScheme::Auto.read(stored.as_bytes(), b""), Err(HashError::Cost(_))), "{stored}");
    }
}
