//! The commands whose work the committed metadata shows.

use ottla_admin::options::{self, Changes, Resource};
use ottla_admin::users::{self, Password};
use ottla_admin::{Error, acls, quotas};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::quotas::QuotaEntity;
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::sasl::scram::{Hash, ITERATIONS};
use ottla_security::secret::Secret;

use super::{Case, Proof, TOPIC, create_topic};

const OPTION: &str = "max.message.bytes";
const VALUE: &str = "123456";
const OLD_SALT: &str = "the old salt";
const NEW_SALT: &str = "the new salt";

impl Case {
    pub(super) async fn create_topic(&self) -> Result<Proof, Error> {
        create_topic(&self.admin, &self.name).await?;
        Ok(Proof::Metadata(|case, image| image.topic(&case.name).is_some()))
    }

    pub(super) async fn alter_options(&self) -> Result<Proof, Error> {
        create_topic(&self.set_up, &self.name).await?;

        let changes = Changes::from([(OPTION.to_owned(), Some(VALUE.to_owned()))]);
        options::alter(&self.admin, &Resource::Topic(self.name.clone()), &changes).await?;
        Ok(Proof::Metadata(|case, image| image.topic_config(&case.name, OPTION) == Some(VALUE)))
    }

    pub(super) async fn create_acls(&self) -> Result<Proof, Error> {
        acls::create(&self.admin, &self.acls()).await?;
        Ok(Proof::Metadata(|case, image| case.acls().iter().all(|acl| image.acls.contains(acl))))
    }

    pub(super) async fn delete_acls(&self) -> Result<Proof, Error> {
        let both = self.acls();
        acls::create(&self.set_up, &both).await?;

        acls::delete(&self.admin, &[acls::exactly(&both[0])]).await?;
        Ok(Proof::Metadata(|case, image| {
            case.acls().map(|acl| image.acls.contains(&acl)) == [false, true]
        }))
    }

    pub(super) async fn alter_quota(&self) -> Result<Proof, Error> {
        quotas::alter(&self.admin, &self.entity(), &[("producer_byte_rate", Some(1e6))]).await?;
        Ok(Proof::Metadata(|case, image| image.quotas.entities().get(&case.entity()).is_some()))
    }

    /// The old password must not stay valid under the other mechanism.
    pub(super) async fn set_password(&self) -> Result<Proof, Error> {
        users::set_credential(&self.set_up, &self.name, Hash::Sha512, &password(OLD_SALT)).await?;

        users::set_password(&self.admin, &self.name, &[Hash::Sha256], &password(NEW_SALT)).await?;
        Ok(Proof::Metadata(|case, image| case.salts(image) == [NEW_SALT.as_bytes()]))
    }

    pub(super) async fn delete_user(&self) -> Result<Proof, Error> {
        users::set_password(&self.set_up, &self.name, &Hash::ALL, &password(OLD_SALT)).await?;

        users::delete(&self.admin, &self.name).await?;
        Ok(Proof::Metadata(|case, image| case.salts(image).is_empty()))
    }

    fn acls(&self) -> [Acl; 2] {
        let principal = format!("User:{}", self.name);
        let topic = (ResourceType::Topic, PatternType::Literal, TOPIC);
        [Operation::Read, Operation::Write]
            .map(|operation| Acl::new((Permission::Allow, operation), topic, (&principal, "*")))
    }

    fn entity(&self) -> QuotaEntity {
        QuotaEntity::new([("user", Some(self.name.as_str()))])
    }

    fn salts<'a>(&self, image: &'a MetadataImage) -> Vec<&'a [u8]> {
        let held =
            Hash::ALL.into_iter().filter_map(|hash| image.credentials.of_user(&self.name, hash));
        held.map(|record| &record.salt[..]).collect()
    }
}

fn password(salt: &str) -> Password {
    Password {
        secret: Secret::new("secret"),
        salt: salt.to_owned(),
        iterations: *ITERATIONS.start(),
    }
}
