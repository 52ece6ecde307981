// Usage: HiveDevice PORT NAME. See reconnects.py.

import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.message.publish.Mqtt5Publish;

public class HiveDevice {
    private static Mqtt5AsyncClient client;

    private static Mqtt5Publish status(String name, String text) {
        return Mqtt5Publish.builder()
                .topic("status/" + name).payload(text.getBytes()).qos(MqttQos.AT_LEAST_ONCE).retain(true).build();
    }

    public static void main(String[] arguments) throws Exception {
        String name = arguments[1];
        client = Mqtt5Client.builder()
                .identifier(name).serverHost("127.0.0.1").serverPort(Integer.parseInt(arguments[0]))
                .automaticReconnectWithDefaultConfig()
                .simpleAuth().username("device").password("secret".getBytes()).applySimpleAuth()
                .willPublish(status(name, "offline"))
                .addConnectedListener(context -> client.publish(status(name, "online")))
                .addDisconnectedListener(context -> System.out.println(context.getCause()))
                .buildAsync();
        client.publishes(MqttGlobalPublishFilter.ALL,
                ping -> client.publishWith().topic("pong/" + name).payload(ping.getPayloadAsBytes()).send());
        client.connect().join();
        client.subscribeWith().topicFilter("ping").send();
        Thread.currentThread().join();
    }
}
