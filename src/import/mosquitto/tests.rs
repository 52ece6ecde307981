mod database;
mod plugins;
mod translation;
mod versions;
