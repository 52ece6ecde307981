//! The ways in which the users and rules of the API combine with those of the files.

use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::TopicFilter;

use super::{ManagedRule, ManagedUsers, Password, RuleId, UserName, Verifier};
use crate::{
    Authenticator, Authorizer, Credentials, Denied, Permission, Presented, Proof, RuleSettings,
    RulesSettings, SALT_BYTES, ScramSha256,
};

fn verifier(password: &str) -> Verifier {
    Verifier::new(&Password::parse(password.as_bytes()).unwrap(), &[1; SALT_BYTES], 4_096.try_into().unwrap())
}

fn set(users: &ManagedUsers, name: &str, password: Option<&str>) -> bool {
    users.set(UserName::parse(name).unwrap(), password.map(verifier))
}

/// An authenticator whose password file, if there is one, has the user `fin` with this password.
fn authenticator(allow_anonymous: bool, in_file: Option<&str>, users: &Arc<ManagedUsers>) -> Authenticator {
    let file =
        in_file.map(|password| Credentials::parse(&format!("fin:{}", verifier(password).text())).unwrap());
    let mut authenticator = Authenticator::with_credentials(allow_anonymous, file);
    authenticator.add_managed(users);
    authenticator
}

fn begin(authenticator: &Authenticator, user: &str, password: &str) -> Result<Proof, Denied> {
    authenticator.begin(&Presented {
        user_name: Some(user),
        password: Some(password.as_bytes()),
        method: None,
    })
}

fn outcome(proof: Result<Proof, Denied>) -> &'static str {
    match proof {
        Ok(Proof::Anonymous) => "anonymous",
        Ok(Proof::Password(check)) => check.run().map_or("refused", |_| "user"),
        Ok(Proof::Exchange(_)) | Err(_) => "refused",
    }
}

#[test]
fn users_of_the_api_change_the_outcome_only_for_their_own_names() {
    let users = Arc::new(ManagedUsers::new([0; 32]));
    let nodes = [(true, None), (false, None), (true, Some("file")), (false, Some("file"))];
    let nodes = nodes.map(|(allow_anonymous, file)| authenticator(allow_anonymous, file, &users));
    let check = |user, password, expected: [&str; 4]| {
        assert_eq!(
            nodes.each_ref().map(|it| outcome(begin(it, user, password))),
            expected,
            "{user} {password}"
        );
    };
    let stranger = ["anonymous", "refused", "refused", "refused"];
    check("ann", "down", stranger);
    assert!(nodes[0].mechanism(ScramSha256::NAME).is_none() && !nodes[0].binds_sessions());

    assert!(!set(&users, "ann", Some("down")) && !set(&users, "fin", Some("api")));
    check("ann", "down", ["user"; 4]);
    check("ann", "wrong", ["refused"; 4]);
    check("other", "down", stranger);
    check("fin", "api", ["user", "user", "refused", "refused"]);
    check("fin", "file", ["refused", "refused", "user", "user"]);
    assert!(nodes.iter().all(|it| it.mechanism(ScramSha256::NAME).is_some() && it.binds_sessions_of("ann")));

    assert!(set(&users, "ann", None));
    check("ann", "down", ["refused"; 4]);
    assert!(nodes.iter().all(|it| !it.knows(Some("ann")) && !it.binds_sessions_of("ann")));
}

#[test]
fn a_proof_that_was_begun_before_a_change_fails() {
    let users = Arc::new(ManagedUsers::new([0; 32]));
    for later in [None, Some("other")] {
        set(&users, "ann", Some("down"));
        let begun = begin(&authenticator(false, None, &users), "ann", "down");
        set(&users, "ann", later);
        assert_eq!(outcome(begun), "refused");
    }
}

#[test]
fn a_name_that_enters_or_leaves_the_file_has_changed_unless_its_verifier_stays() {
    let users = Arc::new(ManagedUsers::new([0; 32]));
    set(&users, "fin", Some("api"));
    let [without, same, other] = [None, Some("api"), Some("file")].map(|it| authenticator(false, it, &users));
    assert!(without.changed_since(&same).is_empty() && same.changed_since(&without).is_empty());
    assert!(without.changed_since(&other).contains("fin") && other.changed_since(&without).contains("fin"));
}

#[test]
fn rules_of_the_api_come_first_and_leave_the_default_alone() {
    let (_, rule) = ManagedRule::compile(r#"{"permission":"deny","topic":["keys/#"]}"#).unwrap();
    let verdicts = |configured: &RulesSettings| {
        let authorizer = Authorizer::new(configured.behind(&[(RuleId(0xab), rule.clone())]));
        let rights = authorizer.rights(&ClientId::parse("c", 9).unwrap(), None, None).unwrap();
        ["keys/a", "open/a", "other"].map(|filter| {
            let verdict = rights.to_subscribe(&TopicFilter::parse(filter).unwrap(), 0);
            format!("{} {verdict}", verdict.is_allowed)
        })
    };
    let (mut configured, denied) = (RulesSettings::default(), "false rule 000000ab of `flockmq rules`");
    assert_eq!(verdicts(&configured), [denied, "true auth.no_match", "true auth.no_match"]);
    let topics = ["keys/#", "open/#"].map(|topic| RuleSettings::topic(topic).unwrap()).to_vec();
    configured.add(RuleSettings { topics, ..RuleSettings::new(Permission::Allow) }).unwrap();
    assert_eq!(verdicts(&configured), [denied, "true auth.rule.0", "false auth.no_match"]);
}
