//! x
pub(super) async fn run(_: &super::EmbeddedArgs) -> anyhow::Result<()> {
    Ok(())
}
