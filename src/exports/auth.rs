//! The settings of authentication and access rules.

#[doc(hidden)]
pub use flockmq_auth::{
    AclError, AclFile, Action, Authorizer, Credentials, Denied, Exchange, ITERATIONS, LineError, Mechanism,
    MosquittoHashError, NamePattern, NamePatternError, PASSWORD_BYTES_MAX, Password, PasswordCheck,
    PasswordError, PasswordFile, PasswordFileError, Presented, Proof, RANDOM_BYTES, RULES_MAX, Rights,
    RuleSettings, SALT_BYTES, Scope, ScopeError, ScramSha256, Step, USER_NAME_BYTES_MAX, USERS_MAX, UserName,
    UserNameError, Verdict, Verifier, VerifierError,
};
#[doc(inline)]
pub use flockmq_auth::{
    Authenticator, ListenerSettings, Permission, RulesSettings, Settings, WideSubscription,
};

#[doc(hidden)]
pub mod http_users {
    pub use flockmq_auth::http_users::{
        Credential, FileError, LineError, Role, User, Users, UsersFile, parse_name,
    };
}

#[doc(hidden)]
pub mod managed {
    pub use flockmq_auth::managed::{
        API_KEYS_MAX, ApiKey, ApiKeys, DECOY_SEED, KEY, KEY_PREFIX, MANAGED_USERS_MAX, ManagedRule,
        ManagedUsers, Password, RULE, RULES_MAX, RuleAction, RuleId, RulePermission, USER, UserName,
        Verifier, check_key_name, entry_key, hash_password, hashes_of_file, split_key,
    };
}
